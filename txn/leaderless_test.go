package txn

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// leaderless is a network in which the range behind m has no leader, so no step is ever sent there.
type leaderless struct{ Net }

func (leaderless) MayBeLeaderless([]byte) bool { return true }

func (leaderless) Pace() *pace.Meter { return new(pace.Meter) }

func (n leaderless) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool,
) error {
	if string(key) >= string(ids.UserKey([]byte("m"))) {
		<-ctx.Done()
		return ctx.Err()
	}
	return n.Net.Step(ctx, key, kind, req, reply, retry)
}

// If no step was sent to a range without a leader, none has to be ended there. Then the transaction returns
// its quota.
func TestRoomOfLeaderless(t *testing.T) {
	quiet(t, func(*Config) {}, func(t *testing.T, w *world) {
		w.mu.Lock()
		n := w.nodes[1]
		w.mu.Unlock()
		s, err := newService(Config{Node: 1, Incarnation: 9}, leaderless{n}, n)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		w.mu.Lock()
		n.svc, s = s, n.svc
		w.mu.Unlock()
		_, err = execute(ctx, w, 1, putBoth("1"))
		begun := time.Now()
		for len(n.svc.slots) > 0 {
			time.Sleep(100 * time.Millisecond)
		}
		t.Logf("%v; its slot is free %v later", err, time.Since(begun))
		if time.Since(begun) > 15*time.Second {
			t.Errorf("the transaction takes up a slot for %v", time.Since(begun))
		}
		_ = s.Close()
	})
}

// asked is a network in which queries at keys before m are answered.
type asked struct {
	leaderless
	queries chan []byte
}

func (n asked) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool,
) error {
	if string(key) >= string(ids.UserKey([]byte("m"))) {
		return n.leaderless.Step(ctx, key, kind, req, reply, retry)
	}
	if kind == pontoonpb.RangeCall_QUERY {
		n.queries <- key
	}
	return nil
}

// Locate gives each key a range of its own.
func (asked) Locate(_ context.Context, key ids.Span) ([]*ids.Descriptor, error) {
	return []*ids.Descriptor{{ID: ids.RangeID(ids.EtcdKey(key.Start)[0]), Span: key}}, nil
}

func (asked) Alive(ids.NodeID) bool { return true }

// Many locks block requests while their anchor has no leader. One more lock has an anchor that would answer.
// Recovery has to get to that one.
func TestRecoveryBesideLeaderlessAnchor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := asked{queries: make(chan []byte, 1000)}
		s, err := newService(Config{Node: 1, Incarnation: 9}, n, nil)
		if err != nil {
			t.Fatal(err)
		}
		lock := func(seq int, anchor string) rangegroup.Blocked {
			key := ids.UserKey([]byte(anchor))
			return rangegroup.Blocked{
				Range: 3, Attempt: ids.Attempt{Node: 1, Incarnation: 8, Seq: uint64(seq)}, Anchor: key, Expired: true, Age: 3 * time.Second,
				Spans: []ids.Span{{Start: key, End: ids.Next(key)}},
			}
		}
		begun := time.Now()
		for len(n.queries) == 0 && time.Since(begun) < time.Minute {
			for seq := range 2 * recoveriesMax { // the range repeats what blocks its requests, oldest first
				s.Blocked(lock(seq, "z"))
			}
			s.Blocked(lock(2*recoveriesMax, "a"))
			time.Sleep(50 * time.Millisecond)
		}
		t.Logf("asked about after %v", time.Since(begun))
		if len(n.queries) == 0 {
			t.Error("nobody asks about a lock whose anchor would answer")
		}
		_ = s.Close()
	})
}
