package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// measured returns the report on a range after a search for its split key.
func measured(r *reporter, s *rangegroup.Status) *pontoonpb.RangeReport {
	r.a.searchSplit(splitSearch{id: s.Descriptor.ID})
	return r.describe(s, true)
}

// TestNewLeaderReportsUncompressedSize: the size on disk is marked as unmeasured, or full ranges would be merged
// after each restart. The real size follows, even if the range is idle.
func TestNewLeaderReportsUncompressedSize(t *testing.T) {
	a := agentWithReplica(t)
	w := storage.NewWriteSet()
	w.PutVersion(ids.UserKey([]byte("x")), &storage.Version{Mod: 2, Create: 2, Version: 1, Value: make([]byte, 100<<10)})
	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(w.Bytes()) })
	if err := a.engine.Flush(); err != nil {
		t.Fatal(err)
	}
	r := newReporter(a)
	s := &rangegroup.Status{Descriptor: descriptor(8, 7), Raft: multiraft.Status{Range: 3, Replica: 7}}
	if p := r.describe(s, true); !p.Unmeasured || p.Bytes > 20<<10 {
		t.Fatalf("before the scan: %v", p)
	}
	a.searchSplit(splitSearch{id: 3})
	if p := r.describe(s, false); p.GetUnmeasured() || p.GetBytes() < 100<<10 {
		t.Fatalf("after the scan: %v", p)
	}
	if p := r.describe(s, false); p != nil || len(a.searches) > 0 {
		t.Errorf("at rest: %v, and %d scans", p, len(a.searches))
	}
}

// TestNewLeaderReportsItsLeases checks the report of a leader that does not serve yet, and so has loaded no leases.
func TestNewLeaderReportsItsLeases(t *testing.T) {
	d := descriptor(8, 7)
	d.Span = ids.SystemSpan
	a := agentWith(t, d)
	w := storage.NewWriteSet()
	for id := range int64(3) {
		w.PutSystem(ids.LeaseKey(id), []byte("record"))
	}
	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(w.Bytes()) })
	s := &rangegroup.Status{Descriptor: d, Raft: multiraft.Status{Range: 3, Replica: 7}}
	if p := newReporter(a).describe(s, true); p.Leases != 3 {
		t.Errorf("it is reported with %d leases, want 3", p.Leases)
	}
	s.LeasesKnown = true // the records are not counted again, which would scan those of ended leases too
	if p := newReporter(a).describe(s, true); p.Leases != 0 {
		t.Errorf("a serving leader without leases is reported with %d", p.Leases)
	}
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
		change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(w.Bytes()) })
		p := measured(r, s)
		if p.SplitKey != nil != c.split || p.Bytes < uint64(c.keys*c.versions*10<<10) {
			t.Errorf("%d keys with %d versions of 10 KiB: %d bytes, split key %q", c.keys, c.versions, p.Bytes, p.SplitKey)
		}
		if size, _ := a.ranges.FindSplitKey(3); size.Bytes-size.History > uint64(c.keys*(10<<10+50)) {
			t.Errorf("%d keys with %d versions of 10 KiB: %+v", c.keys, c.versions, size)
		}
	}
}

// throttled is the context of a process that stalls whenever it waits.
type throttled struct{ context.Context }

func (c throttled) Done() <-chan struct{} {
	time.Sleep(450 * time.Millisecond)
	return c.Context.Done()
}

func TestThrottledNodeReportsInTime(t *testing.T) {
	a := agentWithReplica(t)
	net := simnet.New(simnet.Options{})
	client, err := placement.NewClient(placement.ClientConfig{Node: 1, Nodes: []ids.NodeID{1}, Transport: net.Join(1, 1)})
	if err != nil {
		t.Fatal(err)
	}
	a.placement, a.deps.Quotas = client, &quota.Table{}
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		newReporter(a).awaitReport(throttled{t.Context()})
		if took := time.Since(began); took < reportEvery || took > reportEvery+time.Second {
			t.Errorf("the report comes after %v", took)
		}
	})
}
