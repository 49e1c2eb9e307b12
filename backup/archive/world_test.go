package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
)

// world is a cluster in which anything may happen before and after any call: writes, compactions and the
// removal of history, splits and merges. Its nodes die while they write pieces.
type world struct {
	a     *Archive
	mu    sync.Mutex // guards all below
	rng   *rand.Rand
	calm  bool // nothing happens by itself
	at    ids.Revision
	floor ids.Revision
	all   []*version // everything that was ever written, in the order of revisions
	parts []*rangePart
	last  ids.RangeID
	holds map[uint64]ids.Revision
	full  int    // pieces that had to be full because history was gone
	cutAt int    // the key at which the next piece is divided, if it has that key
	auth  uint64 // auth revision; 0: there were never users
}

type version struct {
	kvevent.Event
	gone bool // removed after a compaction
}

type rangePart struct {
	desc    *ids.Descriptor
	removed ids.Revision // the physical compaction floor
}

func newWorld(seed uint64) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0)), at: 1, holds: map[uint64]ids.Revision{}}
	w.parts = []*rangePart{w.newRange(ids.UserSpace)}
	return w
}

func (w *world) newRange(span ids.Span) *rangePart {
	w.last++
	return &rangePart{desc: &ids.Descriptor{ID: w.last, Generation: 1, Span: span}}
}

const worldKeys = 8

func worldKey(i int) []byte { return ids.UserKey([]byte{byte('a' + i)}) }

// enter lets time pass, and then some things happen. The caller has to unlock w.mu.
func (w *world) enter() {
	w.mu.Lock()
	if w.calm {
		return
	}
	pause := time.Duration(w.rng.Int64N(int64(4 * time.Second)))
	w.mu.Unlock()
	time.Sleep(pause)
	w.mu.Lock()
	w.happenLocked()
}

func (w *world) happenLocked() {
	for range w.rng.IntN(3) {
		if w.calm {
			return
		}
		switch k := w.rng.IntN(13); {
		case k < 6:
			w.writeLocked()
		case k == 6:
			w.floor = max(w.floor, w.at-ids.Revision(w.rng.IntN(6)))
		case k < 10:
			w.collectLocked()
		case k == 12:
			w.auth++
		case k == 10:
			w.splitLocked(worldKey(w.rng.IntN(worldKeys)))
		default:
			w.mergeLocked()
		}
	}
}

func (w *world) writeLocked() {
	w.at++
	for i, k := range w.rng.Perm(worldKeys)[:1+w.rng.IntN(2)] {
		ev := kvevent.Event{Key: worldKey(k), Rev: w.at, Op: uint32(2*i + 1), Tombstone: w.rng.IntN(3) == 0}
		if w.rng.IntN(4) == 0 { // the transaction has put the key, and deletes it
			ev.Tombstone = true
			put := kvevent.Event{Key: ev.Key, Rev: w.at, Op: uint32(2 * i), Create: w.at, Version: 1}
			put.Replaced = true
			w.all = append(w.all, &version{Event: put})
		}
		if !ev.Tombstone {
			ev.Create, ev.Version, ev.Value = w.at, 1, fmt.Appendf(nil, "%d.%d", w.at, i)
		}
		w.all = append(w.all, &version{Event: ev})
	}
}

// collectLocked removes versions from a range, as the compaction floor and the holds allow it.
func (w *world) collectLocked() {
	r := w.parts[w.rng.IntN(len(w.parts))]
	to := w.floor
	for _, h := range w.holds {
		to = min(to, h)
	}
	if to <= r.removed {
		return
	}
	r.removed = to
	newer := map[string]*version{}
	for _, v := range slices.Backward(w.all) {
		switch next := newer[string(v.Key)]; {
		case v.Rev > to || !r.desc.Span.Contains(v.Key):
		case v.Replaced: // it is a part of the next one
			v.gone = next.gone
		default:
			v.gone = v.gone || next != nil || v.Tombstone && v.Rev < to
			newer[string(v.Key)] = v
		}
	}
}

func (w *world) splitLocked(key []byte) {
	i := slices.IndexFunc(w.parts, func(r *rangePart) bool { return r.desc.Span.Contains(key) })
	r := w.parts[i]
	if bytes.Equal(r.desc.Span.Start, key) {
		return
	}
	d := *r.desc
	d.Span.End = key
	right := w.newRange(ids.Span{Start: key, End: r.desc.Span.End})
	r.desc, right.removed = &d, r.removed
	w.parts = slices.Insert(w.parts, i+1, right)
}

func (w *world) mergeLocked() {
	if len(w.parts) == 1 {
		return
	}
	i := w.rng.IntN(len(w.parts) - 1)
	left, right := w.parts[i], w.parts[i+1]
	d := *left.desc
	d.Span.End = right.desc.Span.End
	left.desc, left.removed = &d, max(left.removed, right.removed)
	w.parts = slices.Delete(w.parts, i+1, i+2)
}

// users returns the users and roles. They say of which auth revision they are.
func (w *world) users(context.Context) (etcdfile.Auth, error) {
	w.enter()
	defer w.mu.Unlock()
	return usersAt(w.auth), nil
}

func usersAt(revision uint64) etcdfile.Auth {
	if revision == 0 {
		return etcdfile.Auth{}
	}
	user := etcdfile.Record{Key: []byte("root"), Value: fmt.Appendf(nil, "hash of revision %d", revision)}
	return etcdfile.Auth{Enabled: revision%2 == 0, Revision: revision, Users: []etcdfile.Record{user}}
}

// PutHold implements Cluster.
func (w *world) PutHold(_ context.Context, id uint64, _ time.Duration, _ string) (ids.Revision, error) {
	return w.hold(id, 0), nil
}

// MoveHold implements Cluster.
func (w *world) MoveHold(_ context.Context, id uint64, to ids.Revision, _ time.Duration, _ string) error {
	w.hold(id, to)
	return nil
}

func (w *world) hold(id uint64, to ids.Revision) ids.Revision {
	w.enter()
	defer w.mu.Unlock()
	old, there := w.holds[id]
	if to = max(to, old); !there {
		to = max(to, w.floor, 1)
	}
	w.holds[id] = to
	w.happenLocked()
	return to
}

// EndHold implements Cluster.
func (w *world) EndHold(_ context.Context, id uint64) error {
	w.enter()
	defer w.mu.Unlock()
	delete(w.holds, id)
	w.happenLocked()
	return nil
}

// Confirm implements Cluster.
func (w *world) Confirm(context.Context) (current, floor ids.Revision, err error) {
	w.enter()
	defer w.mu.Unlock()
	defer w.happenLocked()
	return w.at, w.floor, nil
}

// Locate implements Cluster.
func (w *world) Locate(_ context.Context, span ids.Span) (out []*ids.Descriptor, err error) {
	w.enter()
	defer w.mu.Unlock()
	for _, r := range w.parts {
		if r.desc.Span.Overlaps(span) {
			out = append(out, r.desc)
		}
	}
	return out, nil
}

// Resolved implements Cluster.
func (w *world) Resolved(context.Context, *ids.Descriptor, ids.Revision) (uint64, error) {
	return 1, nil
}

// History implements Cluster.
func (w *world) History(
	_ context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, _ uint64,
	fn func(*kvevent.Event) bool,
) error {
	return w.read(d, span, floor, to, true, fn)
}

// Versions implements Cluster.
func (w *world) Versions(
	_ context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, _ uint64,
	fn func(*kvevent.Event) bool,
) error {
	return w.read(d, span, from, to, false, fn)
}

func (w *world) read(
	d *ids.Descriptor, span ids.Span, floor, to ids.Revision, base bool, fn func(*kvevent.Event) bool,
) error {
	w.enter()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.parts, func(r *rangePart) bool { return r.desc == d })
	if i < 0 {
		return &ids.WrongRangeError{Range: d.ID}
	}
	if removed := w.parts[i].removed; base && removed > floor || removed > floor+1 {
		if !base {
			w.full++
		}
		return &kvevent.CompactedError{Range: d.ID, Floor: removed}
	}
	breaks := !w.calm && w.rng.IntN(8) == 0
	there := slices.DeleteFunc(slices.Clone(w.all), func(v *version) bool { return v.gone })
	for _, ev := range history(there, span.Intersect(d.Span), floor, to, base) {
		if breaks && !ev.Replaced && w.rng.IntN(4) == 0 {
			return &ids.UnavailableError{Range: d.ID, Reason: "the node died"}
		}
		if !fn(ev) {
			return nil
		}
	}
	return nil
}

// history returns the versions of a span in (floor, to] in key order, newest first. With base it adds the
// last version of each key at or below the floor, unless that is a tombstone below it.
func history(all []*version, span ids.Span, floor, to ids.Revision, base bool) (out []*kvevent.Event) {
	byKey := map[string][]*kvevent.Event{}
	for _, v := range slices.Backward(all) {
		if v.Rev > to || !span.Contains(v.Key) {
			continue
		}
		list := byKey[string(v.Key)]
		below := len(list) > 0 && list[len(list)-1].Rev <= floor
		if v.Rev > floor || base && !below {
			ev := v.Event
			byKey[string(v.Key)] = append(list, &ev)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		for _, ev := range byKey[key] {
			if ev.Rev >= floor || !ev.Tombstone {
				out = append(out, ev)
			}
		}
	}
	return out
}

// Writers implements Nodes.
func (w *world) Writers(*ids.Descriptor) []ids.NodeID { return []ids.NodeID{1, 2, 3} }

// Write implements Nodes.
func (w *world) Write(
	ctx context.Context, _ ids.NodeID, t *pontoonpb.BackupWrite,
) (*pontoonpb.BackupPiece, error) {
	w.enter()
	dies := !w.calm && w.rng.IntN(6) == 0
	var cuts [][]byte
	if key := worldKey(w.cutAt % worldKeys); !w.calm && t.DivideAbove > 0 && bytes.Compare(t.Start, key) < 0 && bytes.Compare(key, t.End) < 0 {
		cuts = append(cuts, key)
	}
	w.cutAt++
	w.mu.Unlock()
	if len(cuts) > 0 && !dies {
		return &pontoonpb.BackupPiece{Cuts: cuts}, nil
	}
	p, err := w.a.Write(ctx, w, zap.NewNop(), t)
	if refused := Refusal(err); refused != nil {
		return nil, refused
	}
	if dies {
		return nil, errNode
	}
	return p, err
}

var errNode = errors.New("connection lost before the response arrived")

// memory is a store that fails now and then, and sometimes says yes to what it has damaged.
type memory struct {
	storetest.Memory
	rng      *rand.Rand // only for the hooks, as all below
	faults   bool
	damaged  int
	replaced int // objects of which there was another one
}

var errStore = errors.New("the store does not answer")

func newMemory(rng *rand.Rand) *memory {
	s := &memory{rng: rng, faults: true}
	s.Do, s.OnPut = s.work, s.put
	return s
}

// work fails before it has done the work of a call or after it, or not at all.
func (s *memory) work(work func() error) error {
	if s.faults && s.rng.IntN(60) == 0 {
		return errStore
	}
	if err := work(); err != nil {
		return err
	}
	if s.faults && s.rng.IntN(60) == 0 {
		return errStore
	}
	return nil
}

func (s *memory) put(name string, data []byte, replaces bool) []byte {
	if !strings.HasPrefix(name, dataDir) {
		return data
	}
	if s.faults && s.rng.IntN(12) == 0 {
		s.damaged++
		if s.rng.IntN(2) == 0 {
			data = data[:len(data)/2]
		} else {
			data[s.rng.IntN(len(data))] ^= 4
		}
	}
	if replaces {
		s.replaced++
	}
	return data
}
