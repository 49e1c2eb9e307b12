package overlay

import (
	"errors"
	"fmt"
	"maps"
	"testing"

	"math/rand/v2"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

func numberedKey(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "k%06d", i)) }

// halfDeleted returns a state whose first keys are tombstones at revision 5, followed by live keys.
func halfDeleted(t *testing.T, deleted, live int) *State {
	engine, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = engine.Close() })
	ws := storage.NewWriteSet()
	defer ws.Release()
	for i := range deleted + live {
		v := storage.Version{Mod: 5, Tombstone: true}
		if i >= deleted {
			v = storage.Version{Mod: 2, Create: 2, Version: 1}
		}
		ws.PutVersion(numberedKey(i), &v)
	}
	b := engine.NewBatch()
	defer b.Close()
	if err := errors.Join(b.ApplyWrites(ws.Bytes()), b.Commit(false)); err != nil {
		t.Fatal(err)
	}
	view := engine.View()
	t.Cleanup(func() { view.Close() })
	return &State{view: view, overlay: &Overlay{}}
}

// TestScansPayForTombstones: the worker gives up on a span with many deleted keys, as on one with many live keys.
func TestScansPayForTombstones(t *testing.T) {
	all := func([]byte, *storage.Version) bool { return true }
	for name, scan := range map[string]func(*State) error{
		"scan":         func(s *State) error { return s.Scan(ids.UserSpace, true, all) },
		"scan in past": func(s *State) error { return s.ScanAt(ids.UserSpace, 3, true, all) },
		"count":        func(s *State) error { _, err := s.Count(ids.UserSpace, true); return err },
		"see":          func(s *State) error { return s.See(ids.UserSpace, true, true, all) },
	} {
		s := halfDeleted(t, 2*scanKeysMax.Get(), 1)
		if err := scan(s); !errors.Is(err, eval.ErrManyWrites) || s.request.keys != scanKeysMax.Get()+1 {
			t.Errorf("%s: %v after %d keys", name, err, s.request.keys)
		}
	}
}

// TestOverlayModel writes, renumbers and applies random versions, and compares what evaluation sees with a map.
func TestOverlayModel(t *testing.T) {
	const keys = 8
	view := halfDeleted(t, keys/2, keys/2).view
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var o Overlay
		var log []eval.Write // the sequence number of log[i] is i
		first := 0           // the writes before it have left the overlay
		for range 100 {
			switch i := first + rng.IntN(len(log)-first+1); {
			case i == len(log) || rng.IntN(3) == 0:
				v := storage.Version{Mod: eval.Pending(uint64(len(log))), Tombstone: rng.IntN(3) == 0, Value: make([]byte, rng.IntN(4))}
				log = append(log, eval.Write{Key: numberedKey(rng.IntN(keys + 2)), Version: v})
				o.Set(&log[len(log)-1], int64(len(log)-1))
			case rng.IntN(2) == 0:
				log[i].Version.Mod = ids.Revision(10 + i)
				o.Renumber(&log[i], int64(i))
			default:
				o.Drop(&log[first], int64(first))
				first++
			}
			want, got := map[string]ids.Revision{}, map[string]ids.Revision{}
			for i := keys / 2; i < keys; i++ {
				want[string(numberedKey(i))] = 2
			}
			for _, w := range log[first:] {
				if want[string(w.Key)] = w.Version.Mod; w.Version.Tombstone {
					delete(want, string(w.Key))
				}
			}
			scanErr := o.Over(view).Scan(ids.UserSpace, false, func(key []byte, v *storage.Version) bool {
				got[string(key)] = v.Mod
				return true
			})
			n, err := o.Over(view).Count(ids.UserSpace, true)
			if err = errors.Join(err, scanErr); err != nil || !maps.Equal(got, want) || n != int64(len(want)) {
				t.Fatalf("seed %d: got %v, count %d, error %v; want %v", seed, got, n, err, want)
			}
		}
	}
}

func TestCheckCountsBytes(t *testing.T) {
	var o Overlay
	w := &eval.Write{Key: numberedKey(1), Version: storage.Version{Value: []byte("v")}}
	o.Set(w, 1)
	writes := func(yield func(*eval.Write, int64) bool) { yield(w, 1) }
	if err := o.Check(writes); err != nil {
		t.Fatal(err)
	}
	if o.bytes++; o.Check(writes) == nil {
		t.Error("a wrong size passes the check")
	}
}

// TestManyScansSortOnce counts the passes over the overlay's keys. The sorted keys must follow later changes.
func TestManyScansSortOnce(t *testing.T) {
	const keys = 1000
	var o Overlay
	write := func(i int) *eval.Write { return &eval.Write{Key: numberedKey(i)} }
	for i := range keys {
		o.Set(write(i), 1)
	}
	scanAll := func(present func(i int) bool) {
		t.Helper()
		for i := range keys + 1 {
			got := o.keysIn(ids.Span{Start: numberedKey(i), End: numberedKey(i + 1)})
			if found := len(got) == 1 && got[0] == string(numberedKey(i)); found != present(i) || len(got) > 1 {
				t.Fatalf("the span of key %d has %q", i, got)
			}
		}
		if o.order.passes > passesMax {
			t.Errorf("%d scans made %d passes", keys, o.order.passes)
		}
	}
	scanAll(func(i int) bool { return i < keys })
	o.Set(write(keys), 2)
	scanAll(func(int) bool { return true })
	o.Drop(write(keys/2), 1)
	scanAll(func(i int) bool { return i != keys/2 })
}
