package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

var modelSeeds = flag.Int("adopt.seeds", 12, "number of seeds of TestModel")

const keepHistory = 8 * time.Second

var stopSource = CutOptions{StopSource: true, KeepHistory: keepHistory, MaxPause: 10 * time.Second}

// world has a destination and its sources. It checks the rules after every request.
type world struct {
	t           *testing.T
	specs       []Spec
	normalSizes func()
	clock       *clock.Virtual // of all processes; a jump is a suspension

	mu        sync.Mutex
	rng       *rand.Rand
	dst       *fake
	sources   map[string]*fake
	faults    float64
	late      []func()
	before    func(link, any) error // may fail a request
	checked   map[string]Record
	raised    time.Time
	manual    bool // the test stops the writers, or changes the destination
	unchecked bool // the test checks only the result
	compacts  bool // the sources compact deletions before they are copied
}

// process is one run of a command. It is killed after a number of requests.
type process struct {
	world *world
	calls int
}

const unlimited = 1 << 30

func inWorld(t *testing.T, seed int, specs []Spec, test func(*world)) {
	defer func(keys, calls, run int) { pageKeysMax, leaseCallsMax, runBytes = keys, calls, run }(pageKeysMax, leaseCallsMax, runBytes)
	normalKeys, normalCalls := pageKeysMax, leaseCallsMax
	pageKeysMax, leaseCallsMax = 8, 6
	if seed%3 == 2 {
		runBytes = 1000
	}
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			t: t, specs: specs, rng: rand.New(rand.NewPCG(uint64(seed), 0)), dst: newFake(1),
			sources: map[string]*fake{}, checked: map[string]Record{}, clock: clock.NewVirtual(1, 0),
			normalSizes: func() { pageKeysMax, leaseCallsMax = normalKeys, normalCalls },
		}
		for i, spec := range specs {
			w.sources[spec.Name] = newFake(uint64(i + 2))
			w.sources[spec.Name].put(spec.Prefix+"~", "is never deleted", 0)
			for range 80 {
				w.change(w.sources[spec.Name])
			}
		}
		test(w)
	})
}

func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) draw(n int) (i int) {
	w.locked(func() { i = w.rng.IntN(n) })
	return i
}

func (w *world) fault() bool { return w.rng.Float64() < w.faults }

// latency differs between concurrent requests, so that the scheduler does not decide their order.
func (w *world) latency(req any) time.Duration {
	if lease, ok := req.(interface{ GetID() int64 }); ok {
		return time.Millisecond + time.Duration(lease.GetID())
	}
	return 2 * time.Millisecond
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) adopter(calls int) *Adopter {
	p := &process{w, calls}
	return &Adopter{
		Destination: link{p, w.dst}, Progress: func(Record) {}, Notice: func(string) {}, AcceptDeletions: w.compacts,
		Clock: w.clock, AllowUnowned: true,
		Dial: func(_ context.Context, spec *Spec) (grpc.ClientConnInterface, error) {
			return link{p, w.sources[spec.Name]}, nil
		},
	}
}

func (w *world) create() {
	for _, spec := range w.specs {
		p, err := w.adopter(unlimited).Plan(w.t.Context(), spec)
		w.must(err)
		w.must(w.adopter(unlimited).Create(w.t.Context(), p))
	}
}

func (w *world) cut(calls int, o CutOptions) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), 10*time.Minute)
	defer cancel()
	_, err := w.adopter(calls).Cut(ctx, slices.Collect(maps.Keys(w.sources)), o)
	return err
}

// mixedDir has keys that are Kubernetes' objects at times, and so lose their ranks.
const mixedDir = "/r/z/"

// change makes one random change to a source. Lock keys always have their lease, and lease IDs are reused.
func (w *world) change(f *fake) {
	if f.stopped() {
		return
	}
	dir, n := []string{"/r/a/", "/r/e/", "/r/z/", "/s/"}[w.rng.IntN(4)], w.rng.IntN(12)
	id, key, value := int64(100*int(f.id)+n), fmt.Sprint(dir, w.rng.IntN(15)), fmt.Sprint(f.revision)
	if f.leases[id] == 0 {
		f.leases[id] = 2 + w.rng.Int64N(50)
	}
	switch choice := w.rng.IntN(40); {
	case choice < 12:
		f.put(key, value, 0)
	case choice < 16:
		if dir != mixedDir {
			key += "k"
		}
		f.put(key, "k8s\x00"+value, id)
	case choice < 18:
		f.put(key, value, id)
	case choice < 28:
		f.put(fmt.Sprint(dir, "lock/", id), value, id)
	case choice < 31:
		f.write(deleteOp(fmt.Append(nil, dir, "lock/", id), nil), deleteOp([]byte(key), nil))
	case choice < 35:
		f.revoke(id)
	case choice < 39:
		var ops []*pb.RequestOp
		for i := range n {
			ops = append(ops, putOp(fmt.Append(nil, dir, i), []byte(value), 0))
		}
		f.write(ops...)
	default:
		f.write(deleteOp([]byte(dir), []byte(dir+"~")))
	}
}

// load runs the clients of all stores, and delivers late requests.
func (w *world) load() (stop func()) {
	w.compacts = true
	ctx, cancel := context.WithCancel(w.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, time.Duration(w.draw(80_000_000))) {
			w.locked(func() {
				f := w.sources[w.specs[w.rng.IntN(len(w.specs))].Name]
				if w.change(f); w.rng.IntN(20) == 0 {
					f.floor = max(f.floor, f.revision-w.rng.Int64N(10))
				}
				if n := len(w.late); n > 0 && w.rng.IntN(4) == 0 {
					i := w.rng.IntN(n)
					w.late[i]()
					w.late = slices.Delete(w.late, i, i+1)
				}
				w.check()
			})
		}
	})
	stop = func() { cancel(); wg.Wait() }
	w.t.Cleanup(stop)
	return stop
}

func (w *world) record(name string) (rec Record) {
	if kv := w.dst.live[RecordPrefix+name]; kv != nil {
		rec, _ = DecodeRecord(kv)
	}
	return rec
}

func (w *world) failf(format string, args ...any) {
	if !w.t.Failed() {
		w.t.Errorf(format, args...)
	}
}

// contents lists the adopted keys of one side, and then those that have ranks, by creation and by last change.
func contents(f *fake, spec *Spec, prefix string, revision int64) (lines []string) {
	var ranked []*mvccpb.KeyValue
	for _, kv := range f.at(revision, nil, []byte{0}) {
		key, ok := strings.CutPrefix(string(kv.Key), prefix)
		excluded := func(p string) bool { return strings.HasPrefix(spec.Prefix+key, p) }
		if !ok || strings.HasPrefix(key, gate.StatePrefix) || slices.ContainsFunc(spec.Exclude, excluded) {
			continue
		}
		lines = append(lines, fmt.Sprintf("%s=%q@%d", key, kv.Value, kv.Lease))
		mayLoseRank := spec.Unordered || strings.HasPrefix(spec.Prefix+key, mixedDir) || bytes.HasPrefix(kv.Value, []byte("k8s"))
		if !mayLoseRank || strings.Contains(key, "lock/") {
			ranked = append(ranked, kv)
		}
	}
	for _, rank := range []func(*mvccpb.KeyValue) int64{(*mvccpb.KeyValue).GetCreateRevision, (*mvccpb.KeyValue).GetModRevision} {
		byRank := func(a, b *mvccpb.KeyValue) int { return cmp.Compare(rank(a), rank(b)) }
		for _, kv := range slices.SortedStableFunc(slices.Values(ranked), byRank) {
			lines = append(lines, string(kv.Key[len(prefix):]))
		}
	}
	return lines
}

func (w *world) checkSame(what string, spec *Spec, at Point) {
	want, have := contents(w.sources[spec.Name], spec, spec.Prefix, at.Source), contents(w.dst, spec, spec.As, at.Destination)
	if !slices.Equal(want, have) {
		w.failf("%s is %s at %v, but has\n%v\nexpected\n%v", spec.Name, what, at, have, want)
	}
}

func (w *world) check() {
	if w.unchecked {
		return
	}
	if w.raised.IsZero() && w.dst.revision >= jump.Adoption {
		w.raised = time.Now()
	}
	if w.dst.floor > 0 && time.Since(w.raised) < keepHistory {
		w.failf("the history of other tenants is compacted after %v", time.Since(w.raised))
	}
	for _, spec := range w.specs {
		rec, old, src := w.record(spec.Name), w.checked[spec.Name], w.sources[spec.Name]
		w.checked[spec.Name] = rec
		if rec.Compared != old.Compared && rec.Compared.Source != 0 {
			w.checkSame("identical", &spec, rec.Compared)
		}
		if rec.Whole != old.Whole && rec.Whole.Source != 0 && !w.manual {
			w.checkSame("whole", &spec, rec.Whole)
		}
		switch cut := rec.Phase.IsCut(); {
		case rec.Phase == Copying && rec.Ahead > old.Ahead && old.Name != "" && rec.Hidden && !w.manual && !w.dst.partial[gate.PartialSetting+spec.Name]:
			w.failf("root can read %s while it is being copied", spec.Name)
		case cut != w.checked[w.specs[0].Name].Phase.IsCut():
			w.failf("only some of the adoptions are cut")
		case cut && !rec.Forced && !w.manual && !src.stopped():
			w.failf("both sides of %s accept writes", spec.Name)
		case cut && !rec.Clone && (src.revision >= rec.Base || w.dst.lowestFloor(&spec) < rec.Base):
			w.failf("revisions of the source are valid after the cut: the floor is %d", w.dst.floor)
		case !cut && !w.manual && !rec.Raised.IsZero() && w.dst.closed[gate.ClosedSetting+spec.Name] == nil:
			w.failf("%s is open before the cut", spec.Name)
		case !cut && rec.Name != "" && slices.Min(append(slices.Collect(maps.Values(w.dst.leases)), gate.HeldTTLMin)) < gate.HeldTTLMin:
			w.failf("a lease can expire before the cut: %v", w.dst.leases)
		}
	}
}

// checkCut checks the final state, after all late requests.
func (w *world) checkCut() {
	for _, deliver := range w.late {
		deliver()
	}
	for _, spec := range w.specs {
		rec, src := w.record(spec.Name), w.sources[spec.Name]
		if rec.Phase != Done || w.dst.closed[gate.ClosedSetting+spec.Name] != nil {
			w.failf("%s is %s, and these are closed: %s", spec.Name, rec.Phase, w.dst.closed)
		}
		if w.checkSame("cut", &spec, Point{Source: rec.Whole.Source}); rec.Forced {
			continue
		}
		w.checkSame("cut", &spec, Point{})
		for id, ttl := range src.leases {
			if (spec.Prefix == "" || len(w.dst.attached(id)) > 0) && w.dst.leases[id] != ttl {
				w.failf("lease %d has the TTL %d, expected %d", id, w.dst.leases[id], ttl)
			}
		}
		for key, kv := range w.dst.live {
			if !strings.HasPrefix(key, gate.StatePrefix) && kv.ModRevision <= rec.Base {
				w.failf("%s has a revision of the source: %v", key, kv)
			}
		}
	}
}

var layouts = [][]Spec{
	{{Name: "a", Prefix: "/r/", As: "/blue/"}},
	{{Name: "a"}},
	{{Name: "a", Prefix: "/r/", As: "/blue/", Exclude: []string{"/r/e/", "/r/e/1"}}, {Name: "b", Prefix: "/r/e/", As: "/blue/e/"}},
}

// compete runs commands that overlap, and are killed at random requests.
func (w *world) compete(cuts bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for range 10 {
		name, calls, cutting := w.specs[w.draw(len(w.specs))].Name, w.draw(400), cuts && w.draw(3) == 0
		o := stopSource
		o.MaxPause = time.Duration(w.draw(300)) * time.Millisecond
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second+closeDelay)
			defer cancel()
			var err error
			if cutting {
				err = w.cut(calls, o)
			} else {
				err = w.adopter(calls).Follow(ctx, name)
			}
			if err != nil && !transient(err) && !errors.Is(err, errKilled) && !errors.Is(err, errSuperseded) && !errors.Is(err, errTooSlow) {
				w.failf("a command fails: %v", err)
			}
		})
		time.Sleep(time.Duration(w.draw(1_500_000_000)) + time.Duration(w.draw(2))*closeDelay)
	}
}

// TestModel runs the adopter under load, compactions, lost and late messages, crashes and competing commands. Sources
// can be slow, full, restored or replaced, and the destination restored.
func TestModel(t *testing.T) {
	for seed := range *modelSeeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			specs := slices.Clone(layouts[seed%len(layouts)])
			specs[0].Unordered = seed%11 == 3
			inWorld(t, seed, specs, func(w *world) {
				w.faults, w.dst.opsMax = []float64{0, 0.01, 0.04}[w.draw(3)], []int{3, 6, 128}[w.draw(3)]
				w.vary()
				w.create()
				if seed%7 >= 4 {
					w.follow(Following)
					[]func(){w.restoreSource, w.replaceSource, w.restoreDestination}[seed%7-4]()
				}
				if seed%4 != 0 && seed%7 < 4 {
					w.follow(Copying)
					time.Sleep(keepHistory)
				}
				stop := w.load()
				o := stopSource
				if o.Force = seed%5 == 1; o.Force {
					w.follow(Following)
				}
				w.compete(seed%5 > 1)
				if seed%10 == 0 {
					w.abortAll()
					return
				}
				for _, src := range w.sources {
					w.locked(func() { src.down = o.Force })
				}
				_ = w.cut(w.draw(300), o)
				w.must(w.retry(func() error { return w.cut(unlimited, o) }))
				stop()
				w.checkCut()
			})
		})
	}
}

// vary draws the kinds of the stores.
func (w *world) vary() {
	w.dst.noSeries = w.draw(4) == 0
	for _, spec := range w.specs {
		src := w.sources[spec.Name]
		src.full, src.pontoon = w.draw(3) == 0, w.draw(3) == 0
		src.version, src.delay = []string{"3.5.20", "3.7.0"}[w.draw(2)], time.Duration(w.draw(3)/2)*10*time.Millisecond
	}
}

func (w *world) restoreSource() { w.rewriteHistory(w.sources["a"].backup()) }
func (w *world) replaceSource() { w.rewriteHistory(w.sources["a"].erase) }

// rewriteHistory makes a source lose a copied put, and pass its old revision. The copy must stay until it is given up.
func (w *world) rewriteHistory(lose func()) {
	src, spec := w.sources["a"], &w.specs[0]
	old := spec.Prefix + "~"
	src.put(old, "undone", 0)
	w.follow(Following)
	seen, copied := src.revision, contents(w.dst, spec, spec.As, 0)
	lose()
	if src.live[old] == nil {
		src.put(old, "new", 0)
	}
	for src.revision <= seen {
		w.change(src)
	}
	src.floor = int64(w.draw(2)) * src.revision
	w.wantError(w.cut(unlimited, stopSource), "--recopy")
	if !slices.Equal(copied, contents(w.dst, spec, spec.As, 0)) {
		w.failf("the copy is overwritten")
	}
	w.must(w.adopter(unlimited).Recopy(w.t.Context(), "a"))
}

// restoreDestination goes back to an earlier copy, and derives the settings as an import does.
func (w *world) restoreDestination() {
	restore, stop := w.dst.backup(), w.load()
	w.compete(false)
	stop()
	time.Sleep(keepHistory)
	restore()
	w.dst.revision += jump.Restore
	w.dst.floor, w.late = w.dst.revision, nil
	for _, spec := range w.specs {
		rec := w.record(spec.Name)
		w.dst.set(rec.ClosedSetting())
		w.dst.set(rec.PartialSetting())
	}
}

// retry repeats a command that a late takeover has superseded.
func (w *world) retry(command func() error) (err error) {
	for range 20 {
		if err = command(); !errors.Is(err, errSuperseded) {
			break
		}
	}
	return err
}

// follow runs each adoption until it reaches a phase.
func (w *world) follow(until Phase) {
	w.t.Helper()
	for _, spec := range w.specs {
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Minute)
		a := w.adopter(unlimited)
		a.Progress = func(r Record) {
			if r.Phase == until {
				cancel()
			}
		}
		if err := a.Follow(ctx, spec.Name); ctx.Err() != context.Canceled {
			w.t.Fatalf("%s does not reach the phase %s: %v", spec.Name, until, err)
		}
		cancel()
	}
}

func (w *world) abortAll() {
	w.locked(func() { w.late = nil }) // a creation has no record to guard it
	for _, spec := range w.specs {
		_ = w.adopter(w.draw(30)).Abort(w.t.Context(), spec.Name)
		if err := w.retry(func() error { return w.adopter(unlimited).Abort(w.t.Context(), spec.Name) }); !errors.Is(err, ErrNotFound) {
			w.must(err)
		}
	}
	w.locked(func() {
		if len(w.dst.live)+len(w.dst.leases) > 0 || w.dst.anyClosed() {
			w.failf("an abort leaves %v, %v and %s", w.dst.live, w.dst.leases, w.dst.closed)
		}
	})
}
