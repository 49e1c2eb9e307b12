package placement

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// exchangesMax is the rate of other nodes' exchanges above which the sequencer asks them to batch more. Its own
// node's are function calls, and are not limited.
const exchangesMax = 16_000

// exchangeServer runs a replica's sequencer. Every write and linearizable read of the cluster passes its lock, so it
// knows nothing of the catalog: the Service pushes the few values that responses carry.
//
// Under mu, only the machine and the clock are called. Service.mu may be held when mu is taken, but not when
// responses are flushed.
type exchangeServer struct {
	clock clock.Clock
	lease time.Duration                   // duration of the sequencer's leader lease; see Config.LeaseDuration
	group atomic.Pointer[multiraft.Group] // nil while no replica runs here
	// unanswered counts the exchanges of other nodes that are waiting for their responses.
	unanswered atomic.Int64

	mu struct {
		sync.Mutex
		machine *sequencer.Machine
		hint    ids.NodeID // another node that leads the group, or 0
		// Until indirectUntil, leadership is proven by ReadIndex, because Group.Prove has failed.
		indirectUntil time.Duration
		proofs        pace.Window
		governor      pace.Governor
	}
}

func (s *exchangeServer) init(cfg *Config, state sequencer.State, fresh sequencer.Fresh) {
	s.clock, s.lease = cfg.Clock, cfg.LeaseDuration
	s.mu.machine = sequencer.NewMachine(sequencer.Config{
		Node: cfg.Node, LeaseDuration: cfg.LeaseDuration, Quorum: cfg.Proof == ProofQuorum,
	}, cfg.Clock.Now(), state, fresh)
	s.mu.proofs = pace.Window{Meter: cfg.Transport.Pace(), Wake: s.flush}
	s.mu.governor.Limit = exchangesMax
}

// with calls f under the lock. If f may have completed responses, the caller must flush.
func (s *exchangeServer) with(f func(m *sequencer.Machine)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.mu.machine)
}

// changed passes on the replica's role and term, and the node to which requests are referred.
func (s *exchangeServer) changed(leading bool, term uint64, leader ids.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.machine.Changed(leading, term)
	if s.mu.hint = leader; leading {
		s.mu.hint = 0 // a rejection then means that this node is not the sequencer yet
	}
}

func (s *exchangeServer) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.proofs.Stop()
	s.mu.machine.Changed(false, 0)
}

// replyFunc is the callback that is passed to sequencer.Machine.Submit as a request's tag. It receives the response, on
// any goroutine, and must not block.
type replyFunc func(sequencer.Answer)

// exchange serves one request. It calls reply exactly once, perhaps before it returns. The requests of a
// session are served in the order in which exchange was called.
//
// A response is computed and checked against the lease under one lock, but may be sent after the lock is released. That
// is safe: it was correct at a moment when no other sequencer could serve, and the request was made before that moment.
func (s *exchangeServer) exchange(req sequencer.Request, reply replyFunc) {
	s.mu.Lock()
	s.exchangeLocked(req, reply)
}

// exchangeLocked is called with mu held and returns without it.
func (s *exchangeServer) exchangeLocked(req sequencer.Request, reply replyFunc) {
	g := s.group.Load()
	if req.OffersProof && g != nil {
		req.Vouched = g.Authority()
	}
	s.mu.machine.Submit(s.clock.Now(), req, reply)
	hungry := s.mu.machine.Hungry()
	s.flushLocked()
	if hungry && g != nil {
		g.Schedule()
	}
}

// flush sends the responses that are ready, and starts a proof if others wait for one.
func (s *exchangeServer) flush() {
	s.mu.Lock()
	s.flushLocked()
}

// flushLocked is called with mu held and returns without it.
func (s *exchangeServer) flushLocked() {
	var buf [4]sequencer.Reply
	for {
		out := s.mu.machine.Flush(s.clock.Now(), buf[:0])
		leader := s.mu.hint
		p := s.proofLocked()
		s.mu.Unlock()
		deliver(out, leader)
		if p.group == nil {
			return
		}
		if p.number == 0 {
			p.group.Schedule() // the group's worker starts the ReadIndex; see stateMachine.Process
			return
		}
		ok, known := p.group.Prove(p.term, func(ok bool) {
			s.proved(p, ok)
			s.flush()
		})
		if !known {
			return
		}
		s.proved(p, ok)
		s.mu.Lock()
	}
}

// proof is a check with a majority of the placement group that this replica still leads. See
// sequencer.Machine.BeginProof.
type proof struct {
	group        *multiraft.Group // nil: no proof is needed
	number, term uint64           // number is 0 if the proof has to be a ReadIndex
}

// proofLocked starts a proof if responses wait for one.
func (s *exchangeServer) proofLocked() (p proof) {
	g := s.group.Load()
	if g == nil || !s.wantsProofLocked() {
		return p
	}
	p.group = g
	if s.clock.Now() >= s.mu.indirectUntil {
		p.number, p.term = s.beginProofLocked()
	}
	return p
}

// beginReadIndex returns the number of a proof that the group's worker has to begin as a ReadIndex, or 0.
func (s *exchangeServer) beginReadIndex() (number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clock.Now() < s.mu.indirectUntil && s.wantsProofLocked() {
		number, _ = s.beginProofLocked()
	}
	return number
}

// wantsProofLocked reports whether responses are waiting for a proof that may start now.
func (s *exchangeServer) wantsProofLocked() bool {
	ahead := s.mu.machine.ProofsAhead()
	return s.mu.machine.WantsProof() || ahead > 0 && s.mu.proofs.Open(ahead)
}

func (s *exchangeServer) beginProofLocked() (number, term uint64) {
	s.mu.proofs.Sent()
	return s.mu.machine.BeginProof()
}

// proved handles the outcome of a proof. A failed proof is retried as a ReadIndex, which also works during a
// configuration change.
func (s *exchangeServer) proved(p proof, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ok {
		s.mu.machine.Proven(p.number)
		return
	}
	s.mu.machine.ProofFailed(p.number)
	s.mu.indirectUntil = s.clock.Now() + s.lease
}

func deliver(replies []sequencer.Reply, leader ids.NodeID) {
	for i := range replies {
		r := &replies[i]
		if r.Answer.Refusal == sequencer.NotSequencer {
			r.Answer.Leader = leader
		}
		r.Tag.(replyFunc)(r.Answer)
	}
}

// handle serves another node's exchange. The request names the node of its session. So a third node may forward it
// for a node that cannot reach the sequencer.
func (s *exchangeServer) handle(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	req, err := session.DecodeRequest(payload)
	if err != nil {
		reply(nil, status.Error(codes.InvalidArgument, "pontoon: malformed exchange request"))
		return
	}
	s.mu.Lock()
	interval := s.mu.governor.Observe(req.Session.Node, time.Now())
	interval = max(interval, s.mu.proofs.Meter.Backpressure(int(s.unanswered.Add(1))))
	s.exchangeLocked(req, func(a sequencer.Answer) {
		s.unanswered.Add(-1)
		a.Pacing = interval
		reply(session.EncodeAnswer(&a))
	})
}
