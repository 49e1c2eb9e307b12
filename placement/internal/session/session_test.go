package session

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const timeout = time.Second

// peers plays nodes 2 to 4, which have the placement group, for a Session on node 1.
type peers struct {
	transport.Transport

	mu      sync.Mutex
	leader  ids.NodeID // responds as the sequencer; the others refer to it
	hung    ids.NodeID // never responds
	epoch   uint64
	current ids.Revision
	fresh   sequencer.Fresh
	opened  []ids.NodeID // the destinations of opening requests
}

func (p *peers) with(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *peers) Go(_ context.Context, to ids.NodeID, _ transport.Method, payload []byte, done func([]byte, error)) {
	req, err := DecodeRequest(payload)
	if err != nil {
		panic(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if req.Seq == 0 {
		p.opened = append(p.opened, to)
	}
	a := sequencer.Answer{Refusal: sequencer.NotSequencer, Leader: p.leader}
	switch to {
	case p.hung:
		return
	case p.leader:
		a = sequencer.Answer{Epoch: p.epoch, Term: 7, Current: p.current, Fresh: p.fresh}
		p.current += ids.Revision(req.Wanted)
	}
	time.AfterFunc(time.Millisecond, func() { done(EncodeAnswer(&a)) })
}

type noReplica struct{ Local }

func (noReplica) Promise() (ids.ReplicaID, uint64, bool) { return 0, 0, false }

func (noReplica) Present() bool { return false }

// run starts a Session in virtual time. Node 4 is the sequencer.
func run(t *testing.T, test func(t *testing.T, s *Session, p *peers)) {
	synctest.Test(t, func(t *testing.T) {
		p := &peers{leader: 4, epoch: 1, current: 10, fresh: sequencer.Fresh{Floor: -1}}
		s := New(Config{
			Node: 1, Incarnation: 1, Nodes: []ids.NodeID{2, 3, 4}, Local: noReplica{}, Timeout: timeout, Transport: p,
			Logger: zap.NewNop(),
		})
		s.Start()
		defer s.Close()
		time.Sleep(10 * time.Millisecond)
		test(t, s, p)
	})
}

func join(s *Session, want int) <-chan exchange.Result {
	ch := make(chan exchange.Result, 1)
	s.Join(exchange.Join{Want: want, Auth: exchange.Internal, Done: func(r exchange.Result) { ch <- r }})
	return ch
}

func TestFollowsReferral(t *testing.T) {
	run(t, func(t *testing.T, s *Session, p *peers) {
		if r := <-join(s, 2); r.Err != nil || r.First != 11 {
			t.Fatalf("got %+v, expected revision 11", r)
		}
		if !slices.Equal(p.opened, []ids.NodeID{2, 4}) || s.Leader() != 4 || s.Known() != 1 || s.NoteTerm(0) != 7 {
			t.Errorf("tried %v; leader %d, epoch %d, term %d", p.opened, s.Leader(), s.Known(), s.NoteTerm(0))
		}
	})
}

// Revisions that were requested from a sequencer that hangs are lost. A confirmation is retried with its successor.
func TestSequencerHangs(t *testing.T) {
	run(t, func(t *testing.T, s *Session, p *peers) {
		p.with(func() { p.hung, p.leader, p.epoch, p.current = 4, 3, 2, 100 })
		write := join(s, 1)
		if r := s.Confirm(t.Context()); r.Err != nil || r.Current != 100 || s.Known() != 2 {
			t.Errorf("confirmed %+v in epoch %d", r, s.Known())
		}
		if r := <-write; !errors.Is(r.Err, exchange.ErrSessionLost) {
			t.Errorf("the write got %+v", r)
		}
	})
}

func TestCutOff(t *testing.T) {
	run(t, func(t *testing.T, s *Session, p *peers) {
		p.with(func() { p.hung = 4 })
		<-join(s, 1)
		if _, cut := s.CutOff(); cut {
			t.Error("cut off before any referral")
		}
		if r := <-join(s, 1); !errors.Is(r.Err, exchange.ErrNoSequencer) {
			t.Errorf("got %+v without a sequencer", r)
		}
		time.Sleep(timeout)
		p.with(func() { p.hung = 0 })
		if s.Served() {
			t.Error("served without a sequencer")
		}
		if by, cut := s.CutOff(); !cut || by == 4 {
			t.Errorf("cut off: %v, according to node %d", cut, by)
		}
	})
}

// An idle node learns of a compaction through its keep-alives, and reports each floor once.
func TestIdleNodeLearnsFloor(t *testing.T) {
	run(t, func(t *testing.T, s *Session, p *peers) {
		floors := make(chan ids.Revision, 10)
		s.OnFloor(func(f ids.Revision) { floors <- f })
		p.with(func() { p.fresh.Floor = 5 })
		time.Sleep(3 * timeout)
		if len(floors) != 1 || <-floors != 5 || s.Floor() != 5 {
			t.Errorf("floor %d, expected one report of 5", s.Floor())
		}
	})
}

func TestAwaitPromise(t *testing.T) {
	run(t, func(t *testing.T, s *Session, _ *peers) {
		var replies []error
		for _, version := range []uint64{2, 3} {
			s.AwaitPromise(version, func(_ []byte, err error) { replies = append(replies, err) })
		}
		if s.PromiseAuth(1); len(replies) != 0 {
			t.Fatalf("replied %v before the promise", replies)
		}
		s.PromiseAuth(2)
		s.Close()
		if !slices.Equal(replies, []error{nil, exchange.ErrClosed}) || s.AuthBar() != 2 {
			t.Errorf("replied %v, with the bar at %d", replies, s.AuthBar())
		}
		if r := <-join(s, 1); !errors.Is(r.Err, exchange.ErrClosed) {
			t.Errorf("got %+v after Close", r)
		}
	})
}

func (*peers) Pace() *pace.Meter { return nil }
