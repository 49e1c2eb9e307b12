package restore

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
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

var seedFlag = flag.Uint64("restore.seed", 0, "repeat the run of this seed (default: derived from TEST_FIRST_SEED)")

func newRand(t *testing.T) *rand.Rand {
	seed := cmp.Or(*seedFlag, longtest.NextSeed(t))
	t.Logf("-restore.seed=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// history is a source in memory.
type history struct {
	h        Header
	versions []Version
}

func (s *history) Header() Header { return s.h }

func (s *history) Versions(_ context.Context, fn func(*Version) error) error {
	for _, v := range s.versions {
		if err := fn(&v); err != nil {
			return err
		}
	}
	return nil
}

// shuffled returns the same history in another order.
func (s *history) shuffled(rng *rand.Rand) *history {
	o := *s
	o.versions = slices.Clone(s.versions)
	rng.Shuffle(len(o.versions), func(i, j int) {
		o.versions[i], o.versions[j] = o.versions[j], o.versions[i]
	})
	return &o
}

// add adds a version.
func (s *history) add(key string, v storage.Version) {
	s.versions = append(s.versions, Version{Key: []byte(key), Version: v})
	s.h.Revision = max(s.h.Revision, v.Mod)
	s.h.Bytes += int64(len(key) + len(v.Value))
}

// randomHistory returns what transactions leave on a few directories of keys, with a floor somewhere in it.
// Nothing below the floor is removed.
func randomHistory(rng *rand.Rand, revisions int) *history {
	s := &history{h: Header{ID: [32]byte{1, byte(rng.Uint32())}, Revision: 1}}
	for id := range int64(1 + rng.IntN(5)) {
		s.h.Leases = append(s.h.Leases, Lease{ID: (2*id - 3) * 0x1234567890, TTL: 10 + id})
	}
	live := map[string]storage.Version{}
	for r := ids.Revision(2); int(r) < revisions; r++ {
		used := map[string]bool{}
		for op := range uint32(1 + rng.IntN(4)*rng.IntN(2)) {
			key := fmt.Sprintf("/%c/%c/%x", 'a'+rng.IntN(3), 'a'+rng.IntN(4), rng.IntN(12))
			old, there := live[key]
			if used[key] && !there {
				continue
			}
			v := storage.Version{Mod: r, Op: op}
			if there && (used[key] || rng.IntN(3) == 0) {
				v.Tombstone = true
				delete(live, key)
			} else {
				v.Create, v.Version, v.Value = r, 1, bytes.Repeat([]byte{byte(r)}, rng.IntN(200))
				if there {
					v.Create, v.Version = old.Create, old.Version+1
				}
				switch rng.IntN(6) {
				case 0:
					v.Lease = 4711 // there is none
				case 1, 2:
					v.Lease = s.h.Leases[rng.IntN(len(s.h.Leases))].ID
				}
				live[key] = v
			}
			used[key] = true
			s.add(key, v)
		}
	}
	if rng.IntN(4) > 0 {
		s.h.Floor = ids.Revision(1 + rng.IntN(int(s.h.Revision)))
	}
	return s
}

// at returns the versions that readers see at a revision.
func (s *history) at(r ids.Revision) map[string]storage.Version {
	out := map[string]storage.Version{}
	for _, v := range s.versions {
		if old, ok := out[string(v.Key)]; v.Mod > r || ok && old.Mod >= v.Mod && old.Op >= v.Op {
			continue
		}
		out[string(v.Key)] = v.Version
	}
	maps.DeleteFunc(out, func(_ string, v storage.Version) bool { return v.Tombstone })
	return out
}

func options(fs vfs.FS, from Source) Options {
	return Options{
		Source: from, Scratch: "n/import", Engine: config(fs), RunBytes: 10 << 10, RangeBytes: 20 << 10,
		Has: func(int) bool { return true }, HasSystem: true,
		Finish: func(r *Result) ([]storage.RangeState, map[string][]byte, error) {
			return states(from.Header(), r.Cuts), map[string][]byte{"done": {1}}, nil
		},
	}
}

func config(fs vfs.FS) storage.Config {
	return storage.Config{Dir: "n/data", FS: fs, CacheBytes: 1 << 20, MemTableBytes: 256 << 10}
}

func states(h Header, cuts [][]byte) (out []storage.RangeState) {
	state := func(id ids.RangeID, span ids.Span) {
		out = append(out, storage.RangeState{
			Descriptor: &ids.Descriptor{
				ID: id, Span: span, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}},
			},
			Replica: 1, ConfState: &raftpb.ConfState{Voters: []uint64{1}},
			HardState: &raftpb.HardState{Term: proto.Uint64(5), Commit: proto.Uint64(10)},
			Applied:   storage.Applied{Index: 10, Term: 5, GCFloor: h.Floor, MaxRevision: h.Revision},
			Truncated: storage.EntryID{Term: 5, Index: 10},
		})
	}
	state(ids.SystemRange, ids.SystemSpan)
	start := ids.UserSpace.Start
	for i, c := range cuts {
		state(ids.FirstUserRange+ids.RangeID(i), ids.Span{Start: start, End: ids.UserKey(c)})
		start = ids.UserKey(c)
	}
	state(ids.FirstUserRange+ids.RangeID(len(cuts)), ids.Span{Start: start, End: ids.UserSpace.End})
	return out
}

func mustRun(t *testing.T, opt Options) *Result {
	t.Helper()
	r, err := Run(t.Context(), opt)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func open(t *testing.T, fs vfs.FS) *storage.Engine {
	t.Helper()
	e, err := storage.Open(config(fs))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = e.Close() })
	return e
}

// TestReads restores random histories, and reads all keys at each revision from the floor on.
func TestReads(t *testing.T) {
	rng := newRand(t)
	for range 8 {
		s := randomHistory(rng, 2+rng.IntN(400))
		fs := vfs.NewMem()
		result := mustRun(t, options(fs, s.shuffled(rng)))
		e := open(t, fs)
		view := e.View()
		for r := max(s.h.Floor, 1); r <= s.h.Revision; r++ {
			want := s.at(r)
			count := 0
			for key, w := range want {
				v, ok, err := view.Get(ids.UserKey([]byte(key)), r, storage.ScanOptions{})
				if err != nil || !ok || !same(&v, &w) {
					t.Fatalf("%s at %d of %+v: %+v %v %v, not %+v", key, r, s.h, v, ok, err, w)
				}
				count++
			}
			n, err := view.Count(ids.UserSpace, r)
			if err != nil || int(n) != count {
				t.Fatalf("%d keys at %d of %+v, not %d (%v)", n, r, s.h, count, err)
			}
		}
		if want := len(s.at(s.h.Revision)); int(result.Keys) != want {
			t.Errorf("%d keys reported, not %d", result.Keys, want)
		}
		checkHidden(t, s, view)
		checkLeases(t, s, result, view)
		view.Close()
	}
}

func same(a, b *storage.Version) bool {
	return a.Mod == b.Mod && a.Op == b.Op && a.Create == b.Create && a.Version == b.Version &&
		a.Lease == b.Lease && a.Tombstone == b.Tombstone && bytes.Equal(a.Value, b.Value)
}

// checkHidden looks for versions that the floor hides.
func checkHidden(t *testing.T, s *history, view *storage.View) {
	t.Helper()
	below := map[string]int{}
	err := view.Versions(ids.UserSpace, 0, s.h.Floor, func(key []byte, v *storage.Version) bool {
		if below[string(key)]++; below[string(key)] > 1 || v.Tombstone && v.Mod < s.h.Floor {
			t.Errorf("%s at %d is below the floor %d", ids.KeyString(key), v.Mod, s.h.Floor)
		}
		return true
	})
	if err != nil {
		t.Error(err)
	}
}

// checkLeases compares the index, the registrations and the records of leases with the keys.
func checkLeases(t *testing.T, s *history, result *Result, view *storage.View) {
	t.Helper()
	known := map[int64]bool{}
	for _, l := range s.h.Leases {
		known[l.ID] = true
	}
	attached := map[string]int64{}
	for key, v := range s.at(s.h.Revision) {
		if known[v.Lease] {
			attached[string(ids.UserKey([]byte(key)))] = v.Lease
		}
	}
	names := map[int64]uint64{}
	spans := map[int64][]ids.Span{}
	err := view.ScanSystem(ids.LeaseSpan, func(key, value []byte) bool {
		id, start, ok := ids.ParseLeaseKey(key)
		if start == nil {
			rec := &pontoonpb.LeaseRecord{}
			err := proto.Unmarshal(value, rec)
			if err != nil || !ok || rec.Id != id || rec.Incarnation == 0 || rec.Ttl == 0 {
				t.Errorf("record of lease %x: %v %v", id, rec, err)
			}
			names[id] = rec.Incarnation
			return true
		}
		span := &pontoonpb.KeySpan{}
		if err := proto.Unmarshal(value, span); err != nil {
			t.Error(err)
		}
		spans[id] = append(spans[id], wire.SpanFromProto(span))
		return true
	})
	if err != nil || len(names) != len(known) {
		t.Errorf("%d leases, not %d (%v)", len(names), len(known), err)
	}
	registered := map[int64][]ids.Span{}
	err = view.ScanKeyed(storage.KeyedLease, ids.UserSpace, func(key, _, value []byte) bool {
		rec := &pontoonpb.LeaseRegistration{}
		if err := proto.Unmarshal(value, rec); err != nil || names[rec.Id] != rec.Incarnation {
			t.Errorf("registration %v at %s: %v", rec, ids.KeyString(key), err)
		}
		registered[rec.Id] = append(registered[rec.Id], wire.SpanFromProto(rec.Span))
		return true
	})
	if err != nil || fmt.Sprint(spans) != fmt.Sprint(registered) {
		t.Errorf("records name %v, and registered are %v (%v)", spans, registered, err)
	}
	err = view.ScanKeyed(storage.KeyedLeaseKey, ids.UserSpace, func(key, _, value []byte) bool {
		rec := &pontoonpb.LeaseKey{}
		err := proto.Unmarshal(value, rec)
		if err != nil || attached[string(key)] != rec.Id || names[rec.Id] != rec.Incarnation ||
			!slices.ContainsFunc(spans[rec.Id], func(s ids.Span) bool { return s.Contains(key) }) {
			t.Errorf("%s is attached to %v, not %x (%v)", ids.KeyString(key), rec, attached[string(key)], err)
		}
		delete(attached, string(key))
		return true
	})
	if err != nil || len(attached) > 0 {
		t.Errorf("not in the index: %v (%v)", attached, err)
	}
	if n := len(result.Cuts); n > 0 && int64(n) > s.h.Bytes*3/(20<<10)+20 {
		t.Errorf("%d ranges for %d bytes", n+1, s.h.Bytes)
	}
}

// TestSameOnAllNodes restores one history on two nodes that read it in different order. Their replicas have
// to be the same. Otherwise the consistency check calls them damaged, and a revocation finds no keys.
func TestSameOnAllNodes(t *testing.T) {
	rng := newRand(t)
	s := randomHistory(rng, 800)
	s.h.Floor = s.h.Revision / 2
	hashes := func(part func(i int) bool, runBytes int) map[ids.RangeID]uint64 {
		fs := vfs.NewMem()
		opt := options(fs, s.shuffled(rng))
		opt.Has, opt.RunBytes = part, runBytes
		mustRun(t, opt)
		e := open(t, fs)
		out := map[ids.RangeID]uint64{}
		all, err := e.Ranges()
		if err != nil || len(all) < 5 {
			t.Fatalf("%d ranges: %v", len(all), err)
		}
		for _, r := range all {
			x, err := e.NewExport(r.Descriptor.ID)
			if err != nil {
				t.Fatal(err)
			}
			out[r.Descriptor.ID], err = x.Hash(t.Context(), func() error { return nil })
			x.Close()
			if err != nil {
				t.Fatal(err)
			}
		}
		return out
	}
	whole := hashes(func(int) bool { return true }, 10<<10)
	if other := hashes(func(int) bool { return true }, 100<<10); !maps.Equal(whole, other) {
		t.Errorf("two nodes have %v and %v", whole, other)
	}
	// A node that has every second range has the same in them, and nothing in the others.
	for id, h := range hashes(func(i int) bool { return i%2 == 0 }, 10<<10) {
		if i := int(id - ids.FirstUserRange); id < ids.FirstUserRange || i%2 == 0 {
			if h != whole[id] {
				t.Errorf("range %d differs", id)
			}
		} else if h == whole[id] {
			t.Errorf("range %d has data", id)
		}
	}
}

// TestCuts wants ranges to begin at the keys that were asked for, and between directories.
func TestCuts(t *testing.T) {
	s := &history{h: Header{Revision: 1}}
	for i := range 1000 {
		r := ids.Revision(i + 2)
		v := storage.Version{Mod: r, Create: r, Version: 1, Value: make([]byte, 500)}
		s.add(fmt.Sprintf("/dir%02d/%03d", i/40, i), v)
	}
	opt := options(vfs.NewMem(), s)
	opt.RangeBytes = 100 << 10
	opt.Splits = [][]byte{[]byte("/dir03/125"), []byte("zz")}
	cuts := mustRun(t, opt).Cuts
	if len(cuts) < 6 || len(cuts) > 9 {
		t.Errorf("%d cuts: %q", len(cuts), cuts)
	}
	for _, want := range opt.Splits {
		cuts = slices.DeleteFunc(cuts, func(c []byte) bool { return bytes.Equal(c, want) })
	}
	for _, c := range cuts {
		if len(c) != len("/dir00/") {
			t.Errorf("a range begins at %q, amid a directory", c)
		}
	}
}

// TestEmptyKey restores what `etcdutl snapshot restore --bump-revision` leaves: a version without a key.
func TestEmptyKey(t *testing.T) {
	s := &history{h: Header{Revision: 1}}
	s.add("a", storage.Version{Mod: 2, Create: 2, Version: 1})
	s.add("", storage.Version{Mod: 1000, Create: 0, Version: 0})
	fs := vfs.NewMem()
	if r := mustRun(t, options(fs, s)); r.Keys != 1 || r.Versions != 1 {
		t.Errorf("%+v", r)
	}
	view := open(t, fs).View()
	defer view.Close()
	if n, err := view.Count(ids.UserSpace, 1000); n != 1 || err != nil {
		t.Errorf("%d keys (%v)", n, err)
	}
}

// TestPowerFailure cuts the power at each sync of a restore. Until the end, the next start must find an empty
// directory, and that the restore did not finish. The next restore has to work.
func TestPowerFailure(t *testing.T) {
	rng := newRand(t)
	s := randomHistory(rng, 150)
	type crash struct {
		fs *storagetest.CrashFS
		at string
	}
	var crashes []crash
	var fs *storagetest.CrashFS
	fs = storagetest.NewCrashFS(func(name string) {
		crashes = append(crashes, crash{fs.Crash(0, nil), name})
		crashes = append(crashes, crash{fs.Crash(50+rng.IntN(2)*50, rng), name})
	})
	mustRun(t, options(fs, s))
	crashes = append(crashes, crash{fs.Crash(0, nil), "the end"})
	whole := 0
	for i, c := range crashes {
		_, wrote := c.fs.Stat("n/data")
		_, begun := c.fs.Stat("n/import")
		e := open(t, c.fs)
		_, done, err := e.GetNodeValue("done")
		ranges, rerr := e.Ranges()
		view := e.View()
		keys, verr := view.Count(ids.UserSpace, s.h.Revision)
		view.Close()
		if err := errors.Join(err, rerr, verr, e.Close()); err != nil {
			t.Fatalf("after sync %d of %s: %v", i, c.at, err)
		}
		switch {
		case done && len(ranges) > 1 && int(keys) == len(s.at(s.h.Revision)):
			whole++
		case done || len(ranges) > 0 || keys > 0:
			t.Errorf("after sync %d of %s: half of a restore counts", i, c.at)
		case wrote == nil && begun != nil:
			t.Errorf("after sync %d of %s: nothing says that a restore was begun", i, c.at)
		}
	}
	if whole == 0 || whole > 6 {
		t.Errorf("the restore counts after %d of %d crashes", whole, len(crashes))
	}
	middle := crashes[len(crashes)/2].fs
	if err := middle.RemoveAll("n/data"); err != nil { // the test has opened it
		t.Fatal(err)
	}
	mustRun(t, options(middle, s))
}

// TestFullDisk wants both numbers, and nothing written.
func TestFullDisk(t *testing.T) {
	s := randomHistory(newRand(t), 100)
	s.h.Bytes = 3 << 30
	fs := vfs.NewMem()
	opt := options(fs, s)
	opt.Engine.DiskFree = func() (uint64, uint64, error) { return 5 << 30, 100 << 30, nil }
	_, err := Run(t.Context(), opt)
	var space *SpaceError
	if !errors.As(err, &space) || space.Free != 5<<30 || space.Need != 6<<30 {
		t.Error(err)
	}
	if names, _ := fs.List("n"); len(names) > 0 {
		t.Errorf("left behind: %v", names)
	}
}

// TestFailure wants the space back after a restore that failed, and a sign that it was begun. Another restore
// in the same directory is refused meanwhile.
func TestFailure(t *testing.T) {
	fs := vfs.NewMem()
	opt := options(fs, randomHistory(newRand(t), 100))
	broken := errors.New("broken")
	opt.Finish = func(*Result) ([]storage.RangeState, map[string][]byte, error) {
		if _, err := Run(t.Context(), opt); err == nil || !strings.Contains(err.Error(), "another import") {
			t.Errorf("a second restore: %v", err)
		}
		return nil, nil, broken
	}
	if _, err := Run(t.Context(), opt); !errors.Is(err, broken) {
		t.Error(err)
	}
	names, err := fs.List("n")
	left, lerr := fs.List("n/import")
	if err != nil || lerr != nil || fmt.Sprint(names, left) != "[import] [LOCK]" {
		t.Errorf("left behind: %v and %v (%v, %v)", names, left, err, lerr)
	}
}
