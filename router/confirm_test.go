package router

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// A claim of another node includes its locks.
func TestLockedOnTheWire(t *testing.T) {
	l := &pontoonpb.LockedSpan{Start: []byte("a"), End: []byte("b"), Floor: 7}
	got := decodeLocked([]*pontoonpb.LockedSpan{l})
	if len(got) != 1 || got[0].CommitAfter != 7 || string(got[0].Span.Start)+string(got[0].Span.End) != "ab" {
		t.Errorf("%v", got)
	}
	if decodeLocked(nil) != nil {
		t.Error("no locks are some")
	}
}

type pacedSequencer struct {
	fakeSequencer
	meter pace.Meter
}

func (s *pacedSequencer) Pace() *pace.Meter { return &s.meter }

// distantLeader responds to calls for claims after a round trip.
type distantLeader struct {
	Sender
	roundTrip time.Duration
	calls     atomic.Int32
}

func (l *distantLeader) Alive(ids.NodeID) bool { return true }

func (l *distantLeader) Go(_ context.Context, _ ids.NodeID, _ CallKind, payload []byte, done func([]byte, error)) {
	l.calls.Add(1)
	call, reply := &pontoonpb.ConfirmCall{}, &pontoonpb.ConfirmReply{}
	if err := proto.Unmarshal(payload, call); err != nil {
		panic(err)
	}
	for range call.Items {
		reply.Results = append(reply.Results, &pontoonpb.ConfirmResult{Revision: 1})
	}
	time.AfterFunc(l.roundTrip, func() { done(proto.Marshal(reply)) })
}

func (*fakeNode) Note(ids.RangeID, rangegroup.Claim) {}

// The claims of one request share a call, and on a slow network that call does not wait for earlier ones.
func TestClaimsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, seq := &distantLeader{roundTrip: 16 * time.Millisecond}, &pacedSequencer{}
		seq.meter.Observe(2, leader.roundTrip)
		c := (&fakeNode{Sender: leader, sequencer: seq}).client(t)
		var routes []*Route
		for id := range ids.RangeID(4) {
			routes = append(routes, &Route{desc: &ids.Descriptor{ID: 10 + id}})
			routes[id].leader.Store(2)
		}
		began := time.Now()
		tickets := c.askLeaders(c.askLeaders(nil, routes, 0), routes, 0)
		for _, ticket := range tickets {
			if _, err := ticket.wait(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if took, calls := time.Since(began), leader.calls.Load(); took != leader.roundTrip*9/8 || calls != 2 {
			t.Errorf("two requests took %v and %d calls", took, calls)
		}
	})
}
