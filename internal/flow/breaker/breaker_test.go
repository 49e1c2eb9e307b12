package breaker

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// silentRange responds to no probe until respond is closed.
type silentRange struct {
	desc                    atomic.Pointer[ids.Descriptor]
	respond                 chan struct{}
	probes                  atomic.Int64
	leaderless, unreachable atomic.Bool
}

func (r *silentRange) Locate(context.Context, ids.Span) ([]*ids.Descriptor, error) {
	return []*ids.Descriptor{r.desc.Load()}, nil
}

func (r *silentRange) Step(ctx context.Context, _ []byte, _ pontoonpb.RangeCall_Kind, _, _ proto.Message, _ bool) error {
	r.probes.Add(1)
	select {
	case <-r.respond:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

const probeTimeout = 7 * time.Second

func withSilentRange(t *testing.T, test func(*testing.T, *Set, *silentRange, *ids.Descriptor)) {
	synctest.Test(t, func(t *testing.T) {
		r, work := &silentRange{respond: make(chan struct{})}, tasks.New(0)
		defer work.Close()
		r.desc.Store(&ids.Descriptor{
			ID: 3, Span: ids.UserSpan([]byte("a"), []byte("z")),
			Replicas: []ids.ReplicaDesc{{Node: 1}, {Node: 2}, {Node: 3}, {Node: 4, Learner: true}},
		})
		test(t, New(Config{
			Ranges: r, Timeout: probeTimeout, Tasks: work, Logger: zap.NewNop(),
			Alive:           func(n ids.NodeID) bool { return n > 2 || !r.unreachable.Load() },
			MayBeLeaderless: func([]byte) bool { return r.leaderless.Load() },
		}), r, r.desc.Load())
	})
}

func TestStates(t *testing.T) {
	withSilentRange(t, func(t *testing.T, s *Set, r *silentRange, d *ids.Descriptor) {
		expect := func(after time.Duration, want State) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			if got := s.Of(d).State(); got != want {
				t.Fatalf("the state is %d, want %d", got, want)
			}
			open := want >= Open
			if s.Suspect(d) != open || s.Blocks(d.Span) != open || (s.Check(d) != nil) != open || s.Blocks(ids.LeaseSpan) {
				t.Errorf("in state %d, Suspect, Blocks and Check should report %v, and only for this range", want, open)
			}
		}
		expect(0, Closed)
		st := s.Probe(d)
		expect(0, Probing)
		expect(4*Interval, Late)
		r.leaderless.Store(true)
		expect(Interval, Open)
		<-st.Opened()
		if s.Probe(d) != st || r.probes.Load() != 1 {
			t.Errorf("the callers do not share one probe: %d were sent", r.probes.Load())
		}
		expect(probeTimeout, Failed)
		close(r.respond)
		expect(0, Closed)
		if <-st.Over(); s.Trips() != 1 {
			t.Errorf("%d trips, want 1", s.Trips())
		}
	})
}

// Unreachable voters are only a suspicion. Work waits for a probe, which may refute it.
func TestUnreachableVoters(t *testing.T) {
	withSilentRange(t, func(t *testing.T, s *Set, r *silentRange, d *ids.Descriptor) {
		r.unreachable.Store(true)
		st := s.Check(d)
		if st == nil || s.Blocks(d.Span) {
			t.Fatal("want a probe, and no open breaker")
		}
		close(r.respond)
		<-st.Over()
	})
}

// Work for the right half of a split range must not keep waiting for the left half.
func TestSplitEndsStall(t *testing.T) {
	withSilentRange(t, func(t *testing.T, s *Set, r *silentRange, d *ids.Descriptor) {
		st, left := s.Probe(d), *d
		<-st.Opened()
		left.Span.End = ids.UserKey([]byte("m"))
		r.desc.Store(&left)
		if time.Sleep(2 * Interval); st.State() != Closed || s.Blocks(d.Span) {
			t.Error("the stall has outlasted the split")
		}
	})
}
