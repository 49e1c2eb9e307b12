package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/lineage"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// putLinked is put with the link that a range leader would write.
func putLinked(t *testing.T, e *Engine, key string, rev ids.Revision, value []byte) {
	t.Helper()
	view := e.View()
	defer view.Close()
	prev, found, err := view.Latest(ids.UserKey([]byte(key)))
	check(t, err)
	v := Version{Mod: rev, Create: rev, Version: 1, Value: value, Tombstone: value == nil}
	if v.Lineage.Link = lineage.First(); found && !prev.Tombstone {
		v.Lineage.Link = prev.Lineage.Next(prev.Mod)
	}
	w := NewWriteSet()
	defer w.Release()
	w.PutVersion(ids.UserKey([]byte(key)), &v)
	commit(t, e, false, func(b *Batch) { check(t, b.ApplyWrites(w.Bytes())) })
}

// revisions has each key's revisions from new to old. Those of tombstones are negative.
type revisions map[string][]ids.Revision

func storedRevisions(t *testing.T, e *Engine) (all revisions, size int64) {
	view := e.View()
	defer view.Close()
	all = revisions{}
	check(t, view.Versions(ids.UserSpace, 0, 1<<40, func(key []byte, v *Version) bool {
		if v.Tombstone {
			v.Mod = -v.Mod
		}
		all[string(key[1:])] = append(all[string(key[1:])], v.Mod)
		return true
	}))
	check(t, view.KeySizes(ids.UserSpace, func(_ []byte, n int) bool { size += int64(n); return true }))
	return all, size
}

// needed returns what a floor leaves.
func (r revisions) needed(floor ids.Revision) revisions {
	out := revisions{}
	for key, revs := range r {
		for _, rev := range revs {
			if rev > 0 || -rev >= floor {
				out[key] = append(out[key], rev)
			}
			if max(rev, -rev) <= floor {
				break
			}
		}
	}
	return out
}

// restoreSnapshot opens an engine with a snapshot of range 3.
func restoreSnapshot(t *testing.T, from *Engine, fs vfs.FS) *Engine {
	x, to := must(from.NewExport(3)), openTest(t, fs)
	defer x.Close()
	in := must(to.NewImport(3, ids.UserSpace))
	check(t, x.Send(t.Context(), in.Add))
	check(t, in.Finish(x.State, nil))
	return to
}

type collectionModel struct {
	t     *testing.T
	rnd   *rand.Rand
	fs    *storagetest.CrashFS
	e     *Engine
	want  revisions
	state Applied
}

// write adds versions, of which a percentage have links.
func (m *collectionModel) write(linkedPercent int) {
	for range m.rnd.IntN(300) {
		m.state.MaxRevision++
		key, rev := fmt.Sprint(m.rnd.IntN(1+m.rnd.IntN(200))), m.state.MaxRevision
		value, signed := make([]byte, m.rnd.IntN(200)), rev
		switch dice := m.rnd.IntN(200); {
		case dice == 0:
			span := userSpan(key, key+"5")
			commit(m.t, m.e, false, func(b *Batch) { must(m.e.DeleteSpan(SpanDelete{Span: span, At: rev}, b)) })
			for k, revs := range m.want {
				if revs[0] > 0 && span.Contains(ids.UserKey([]byte(k))) {
					m.want[k] = slices.Insert(revs, 0, -rev)
				}
			}
			continue
		case dice < 8:
			value = make([]byte, blobValueBytes)
		case dice < 70 && len(m.want[key]) > 0 && m.want[key][0] > 0:
			value, signed = nil, -rev
		}
		if m.want[key] = slices.Insert(m.want[key], 0, signed); m.rnd.IntN(100) < linkedPercent {
			putLinked(m.t, m.e, key, rev, value)
		} else {
			put(m.t, m.e, key, rev, value)
		}
	}
}

// crashWhileCollecting loses power at a random deletion.
func (m *collectionModel) crashWhileCollecting(c Collection) {
	crashed, left := m.fs.Crash(0, nil), m.rnd.IntN(100)
	c.Freed = func([]byte, int64) {
		if left--; left == 0 {
			check(m.t, m.e.sync())
			crashed = m.fs.Crash(0, nil)
		}
	}
	_, _, err := c.Run(m.t.Context(), m.e)
	check(m.t, errors.Join(err, m.e.Close()))
	m.fs, m.e = crashed, openTest(m.t, crashed)
}

func (m *collectionModel) hash() uint64 {
	x := must(m.e.NewExport(3))
	defer x.Close()
	return must(x.Hash(m.t.Context(), func() error { return nil }))
}

// TestCollectionModel mixes records with and without links, span deletions, blobs, crashes and snapshots.
//
//longtest:search
func TestCollectionModel(t *testing.T) {
	m := collectionModel{t: t, rnd: newRand(t), fs: storagetest.NewCrashFS(nil), want: revisions{}}
	defer threshold.Reset()
	threshold.Set("storage.gcBatchBytes", 1+m.rnd.IntN(100))
	threshold.Set("storage.gcLinksMax", 2+m.rnd.IntN(6))
	threshold.Set("storage.smallBlobValueBytes", 100)
	m.e, m.state = openTest(t, m.fs), testState(3, ids.UserSpace).Applied
	defer func() { check(t, m.e.Close()) }()
	commit(t, m.e, true, func(b *Batch) { b.CreateRange(testState(3, ids.UserSpace)) })
	s, overlaps := &m.state, false
	for round := range 40 {
		check(t, m.e.Format.SeparateSmallValues())                // the engine may be new
		threshold.Set("storage.gcLookupExcessMax", m.rnd.IntN(2)) // 0 follows links until a large value, and 1 looks up
		if m.write(min(round/4*30, 100-round%2*10)); m.rnd.IntN(4) == 0 {
			check(t, m.e.Flush())
		}
		s.GCFloor += ids.Revision(m.rnd.Int64N(int64(s.MaxRevision-s.GCFloor) + 1))
		commit(t, m.e, true, func(b *Batch) { b.SetApplied(3, *s) })
		m.want = m.want.needed(s.GCFloor)
		hash := m.hash()
		switch m.rnd.IntN(8) {
		case 0, 1:
			m.crashWhileCollecting(Collection{Span: ids.UserSpace, From: s.Collected, To: s.GCFloor})
			overlaps = true
		case 2:
			old, fs := m.e, storagetest.NewCrashFS(nil)
			m.fs, m.e, s.Collected = fs, restoreSnapshot(t, old, fs), s.GCFloor
			check(t, old.Close())
		case 3: // as after a merge
			s.Collected, overlaps = s.Collected/2, true
		default:
			_, before := storedRevisions(t, m.e)
			_, freed, err := m.e.GCSized(t.Context(), ids.UserSpace, s.Collected, s.GCFloor)
			if _, after := storedRevisions(t, m.e); err != nil || !overlaps && freed != before-after {
				t.Fatalf("round %d: freed %d bytes, and reported %d: %v", round, before-after, freed, err)
			}
			s.Collected, overlaps = s.GCFloor, false
		}
		got, _ := storedRevisions(t, m.e)
		if s.Collected < s.GCFloor {
			got = got.needed(s.GCFloor)
		}
		if !maps.EqualFunc(got, m.want, slices.Equal) || m.hash() != hash {
			t.Fatalf("round %d, %+v: the versions or their hash differ\n got %v\nwant %v", round, *s, got, m.want)
		}
	}
}

// TestStrayVersionStaysDeleted: after a range recovery, a transaction can write below a collected floor. Its
// predecessor then stays, although no link leads to it.
func TestStrayVersionStaysDeleted(t *testing.T) {
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	putLinked(t, e, "k", 2, []byte("stray"))
	must(e.GC(t.Context(), ids.UserSpace, 0, 5))
	put(t, e, "k", 3, []byte("late"))
	putLinked(t, e, "k", 6, []byte("updated"))
	must(e.GC(t.Context(), ids.UserSpace, 5, 7))
	putLinked(t, e, "k", 8, nil)
	must(e.GC(t.Context(), ids.UserSpace, 7, 9))
	if got, _ := storedRevisions(t, e); len(got) > 0 {
		t.Errorf("the deleted key has the versions %v", got)
	}
}

// TestHotKeyStaysDeleted: the versions of one key take many batches, and none of them exposes an old version.
func TestHotKeyStaysDeleted(t *testing.T) {
	defer threshold.Reset()
	threshold.Set("storage.gcBatchBytes", 64)
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	for rev := range ids.Revision(500) {
		putLinked(t, e, "k", rev+1, []byte("v"))
	}
	putLinked(t, e, "k", 501, nil)
	left := 0
	_, _, err := Collection{Span: ids.UserSpace, To: 502, Pace: func(context.Context, int) error {
		got, _ := storedRevisions(t, e)
		if left = len(got["k"]); got["k"][0] > 0 {
			t.Fatalf("revision %d has reappeared", got["k"][0])
		}
		return nil
	}}.Run(t.Context(), e)
	if err != nil || left > 2*gcPaceSteps {
		t.Errorf("%d versions were left for the last batch: %v", left, err)
	}
}

// TestCollectionCost: linked updates and deletions cost no lookup, and no more I/O among ten times the keys.
func TestCollectionCost(t *testing.T) {
	const changed = 2 * gcPaceSteps
	cost := func(keys int) (io int) {
		e, value := openTest(t, vfs.NewMem()), incompressible(200)
		defer e.Close()
		for i := range keys {
			putLinked(t, e, fmt.Sprintf("%05d", i), 1, value)
		}
		check(t, compactAll(e))
		for i := range changed {
			putLinked(t, e, fmt.Sprintf("%05d", i*keys/changed), 3, [][]byte{value, nil}[i%2])
		}
		e.compactions.mu.Lock()
		e.compactions.held = true // one would scatter the changes over the old blocks
		e.compactions.mu.Unlock()
		check(t, e.Flush())
		pace := func(_ context.Context, bytes int) error { io += bytes; return nil }
		removed, lookups, err := Collection{Span: ids.UserSpace, From: 2, To: 4, Pace: pace}.Run(t.Context(), e)
		if err != nil || removed != changed*3/2 || lookups != 0 {
			t.Errorf("removed %d versions with %d lookups: %v", removed, lookups, err)
		}
		return io
	}
	if small, large := cost(1000), cost(10_000); small == 0 || large > 2*small {
		t.Errorf("%d bytes of I/O, and %d among ten times the keys", small, large)
	}
}

// TestCollectionOfSeparatedValues: a collection loads separated values only if that saves reads from the disk.
func TestCollectionOfSeparatedValues(t *testing.T) {
	const keys, changed = 10_000, 200
	for _, test := range []struct {
		name        string
		cold        bool
		stride      int // between changed keys
		valueBytes  int
		followLinks bool
	}{
		{name: "scattered and cold", cold: true, stride: keys / changed, valueBytes: 3000, followLinks: true},
		{name: "warm", stride: keys / changed, valueBytes: 3000},
		{name: "adjacent", cold: true, stride: 1, valueBytes: 3000},
		{name: "large", cold: true, stride: keys / changed, valueBytes: gcLoadBytesMax},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var cold atomic.Bool
				fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if op.Kind == errorfs.OpFileReadAt && cold.Load() {
						time.Sleep(time.Millisecond)
					}
					return nil
				}))
				e := openTest(t, fs)
				check(t, e.Format.SeparateSmallValues())
				for i := range keys {
					put(t, e, fmt.Sprintf("%05d", i), 1, make([]byte, 100))
				}
				check(t, compactAll(e))
				for i := range changed {
					putLinked(t, e, fmt.Sprintf("%05d", i*test.stride), 3, make([]byte, test.valueBytes))
				}
				want, _ := storedRevisions(t, e)
				check(t, e.Flush())
				check(t, e.Close())
				e = openTest(t, fs) // with an empty cache
				defer e.Close()

				time.Sleep(time.Minute) // background jobs finish, because they may hold a mutex during a slow read
				cold.Store(test.cold)
				removed, lookups, err := Collection{Span: ids.UserSpace, From: 2, To: 4}.Run(t.Context(), e)
				cold.Store(false)
				check(t, err)
				if got, _ := storedRevisions(t, e); !maps.EqualFunc(got, want.needed(4), slices.Equal) {
					t.Errorf("removed the wrong versions: %d in all, want %d", removed, changed)
				}
				if test.followLinks && lookups > changed/10 {
					t.Errorf("%d lookups, want at most %d", lookups, changed/10)
				}
				if !test.followLinks && lookups != changed {
					t.Errorf("%d lookups, want %d", lookups, changed)
				}
			})
		})
	}
}

// TestLinksRaiseTheFormat: a follower can get a link before it learns that the upgrade is finished. An earlier release
// must then refuse the directory, instead of marking it as corrupt.
func TestLinksRaiseTheFormat(t *testing.T) {
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	expect := func(want uint64) {
		t.Helper()
		restored := restoreSnapshot(t, e, vfs.NewMem())
		defer restored.Close()
		for _, e := range []*Engine{e, restored} {
			check(t, e.SeparateValues())
			stored, _, _ := e.GetNodeValue(formatName)
			if got, _ := binary.Uvarint(stored); got != want {
				t.Errorf("format %d, want %d", got, want)
			}
		}
	}
	commit(t, e, true, func(b *Batch) { b.CreateRange(testState(3, ids.UserSpace)) })
	put(t, e, "k", 1, []byte("old"))
	expect(formatBlobs)
	putLinked(t, e, "k", 2, []byte("new"))
	expect(formatLinks)
}

// TestLateTombstoneHidesStray: the key is created and deleted again above a tombstone that no collection has seen.
func TestLateTombstoneHidesStray(t *testing.T) {
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	putLinked(t, e, "k", 2, []byte("stray"))
	must(e.GC(t.Context(), ids.UserSpace, 0, 5))
	put(t, e, "k", 3, nil)
	putLinked(t, e, "k", 6, []byte("again"))
	putLinked(t, e, "k", 8, nil)
	must(e.GC(t.Context(), ids.UserSpace, 5, 9))
	if got, _ := storedRevisions(t, e); len(got["k"]) > 0 && got["k"][0] > 0 {
		t.Errorf("the deleted key has the versions %v", got)
	}
}

// GC runs a Collection at full speed.
func (e *Engine) GC(ctx context.Context, span ids.Span, from, to ids.Revision) (removed int64, err error) {
	removed, _, err = e.GCSized(ctx, span, from, to)
	return removed, err
}

// GCSized is GC, and also returns the size of the removed versions, as View.KeySizes counts it.
func (e *Engine) GCSized(ctx context.Context, span ids.Span, from, to ids.Revision) (removed, bytes int64, err error) {
	removed, _, err = Collection{Span: span, From: from, To: to, Freed: func(_ []byte, n int64) { bytes += n }}.Run(ctx, e)
	return removed, bytes, err
}
