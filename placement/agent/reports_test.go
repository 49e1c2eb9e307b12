package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestDeposedHasSuccessor: a node has reported that it leads a range, but the range has continued without
// this replica. When the node learns that, it has another replica of the range already. This one must stay.
func TestDeposedHasSuccessor(t *testing.T) {
	a := agentWithReplica(t)
	r := newReporter(a)
	old := multiraft.Status{Range: 3, Replica: 1}
	r.describe(&rangegroup.Status{Descriptor: descriptor(5, 1), Raft: old}, false)
	r.leave([]uint64{3})
	time.Sleep(50 * time.Millisecond) // a removal would happen in the background
	if _, here := a.ranges.Status(3); !here {
		t.Error("the new replica was taken for the old one, and destroyed")
	}
}

// TestMergedRangeIsWeighed: the size of a range includes all that it has absorbed. Otherwise it would absorb
// more and more neighbours, until another node leads it and finds that it is far too large.
func TestMergedRangeIsWeighed(t *testing.T) {
	a := agentWithReplica(t)
	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(large().Bytes()) })
	r := newReporter(a)
	before, after := descriptor(8, 7), descriptor(9, 7)
	before.Span.End = ids.UserKey([]byte("m"))
	replica := multiraft.Status{Range: 3, Replica: 7}
	r.describe(&rangegroup.Status{Descriptor: before, Raft: replica}, false)
	if p := r.describe(&rangegroup.Status{Descriptor: after, Raft: replica}, false); p.Bytes < 100<<10 {
		t.Errorf("it is reported with %d bytes", p.Bytes)
	}
}

// TestEmptiedRangeIsSmall: a range is reported as small after its keys were deleted, so that it can be
// merged. This also holds if the same node has led it all the time.
func TestEmptiedRangeIsSmall(t *testing.T) {
	a := agentWithReplica(t)
	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(large().Bytes()) })
	tidy := func() {
		if err := a.engine.Compact(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	tidy()
	r := newReporter(a)
	r.splitBytes = 200 << 10
	now := &rangegroup.Status{Descriptor: descriptor(8, 7), Raft: multiraft.Status{Range: 3, Replica: 7}}
	if p := r.describe(now, true); p.Bytes < 100<<10 {
		t.Fatalf("it is reported with %d bytes", p.Bytes)
	}
	change(t, a, func(b *storage.Batch) error { b.RemoveRange(9, 1, ids.UserSpace); return nil })
	tidy()
	if p := r.describe(now, true); p.Bytes > 0 {
		t.Errorf("it is reported with %d bytes, and has none", p.Bytes)
	}
}

// TestNewLeaderReportsItsLeases checks the report of a leader that does not serve yet, and so has loaded no leases.
func TestNewLeaderReportsItsLeases(t *testing.T) {
	d := descriptor(8, 7)
	d.Span = ids.SystemSpan
	a := agentWith(t, d)
	a.features.Store(&[]string{catalog.FeatureLeaseRanges})
	w := storage.NewWriteSet()
	for id := range int64(3) {
		w.PutSystem(ids.LeaseKey(id), []byte("record"))
	}
	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(w.Bytes()) })
	s := &rangegroup.Status{Descriptor: d, Raft: multiraft.Status{Range: 3, Replica: 7}}
	if p := newReporter(a).describe(s, true); p.Leases != 3 {
		t.Errorf("it is reported with %d leases, want 3", p.Leases)
	}
}

// large returns writes of a known size that cannot be compressed.
func large() *storage.WriteSet {
	value := make([]byte, 100<<10)
	_, _ = rand.Read(value)
	w := storage.NewWriteSet()
	w.PutVersion(ids.UserKey([]byte("x")), &storage.Version{Mod: 2, Create: 2, Version: 1, Value: value})
	return w
}

// change changes the data in the agent's engine, first in memory only.
func change(t *testing.T, a *Agent, do func(b *storage.Batch) error) {
	t.Helper()
	b := a.engine.NewBatch()
	defer b.Close()
	if err := errors.Join(do(b), b.Commit(true)); err != nil {
		t.Fatal(err)
	}
}

// TestSmoothedRates: jitter is damped, and real changes are reported at once.
func TestSmoothedRates(t *testing.T) {
	var s smoothed
	for _, c := range []struct{ sample, want float64 }{{100, 100}, {140, 110}, {70, 100}, {500, 500}, {0, 0}} {
		if got := s.add(c.sample); got != c.want {
			t.Errorf("a sample of %v gives %v, want %v", c.sample, got, c.want)
		}
	}
}

// TestHistoryDoesNotSplit: the leader proposes a split for the newest versions of its keys, and for history only
// when compaction has not bounded it.
func TestHistoryDoesNotSplit(t *testing.T) {
	for _, c := range []struct {
		keys, versions int
		split          bool
	}{{9, 1, false}, {11, 1, true}, {3, 12, false}, {3, 14, true}, {11, 2, true}} {
		a := agentWithReplica(t)
		w := storage.NewWriteSet()
		for k := range c.keys {
			for v := range c.versions {
				value := make([]byte, 10<<10)
				if v < c.versions-1 {
					value = make([]byte, 10<<10+100) // so that the oldest version cannot pass for the newest
				}
				w.PutVersion(ids.UserKey([]byte{'a' + byte(k)}), &storage.Version{
					Mod: ids.Revision(2 + v), Create: 2, Version: int64(1 + v), Value: value,
				})
			}
		}
		r := newReporter(a)
		r.splitBytes = 100 << 10
		s := &rangegroup.Status{Descriptor: descriptor(8, 7), Raft: multiraft.Status{Range: 3, Replica: 7}}
		r.describe(s, true)
		change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(w.Bytes()) })
		s.WriteBytes = int64(len(w.Bytes()))
		p := r.describe(s, true)
		if p.SplitKey != nil != c.split || p.Bytes < uint64(c.keys*c.versions*10<<10) {
			t.Errorf("%d keys with %d versions of 10 KiB: %d bytes, split key %q", c.keys, c.versions, p.Bytes, p.SplitKey)
		}
		if size, _ := a.ranges.FindSplitKey(3); size.Bytes-size.History > uint64(c.keys*(10<<10+50)) {
			t.Errorf("%d keys with %d versions of 10 KiB: %+v", c.keys, c.versions, size)
		}
	}
}
