package placement

import (
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// replyFunc is the type of the machine's tags. It takes a finished answer, on any goroutine, and must not
// block.
type replyFunc func(sequencer.Answer)

// exchange serves one request. It calls reply exactly once, perhaps before it returns. The requests of a
// session are served in the order in which exchange was called.
//
// An answer is computed and then checked against the lease under one lock. It may leave after the lock was
// released. It was correct at a moment when no other sequencer could serve, and its receiver asked before
// that moment.
func (s *Service) exchange(req sequencer.Request, reply replyFunc) {
	s.mu.Lock()
	if req.OffersProof && s.mu.group != nil {
		req.Vouched = s.mu.group.Authority()
	}
	s.mu.machine.Submit(s.cfg.Clock.Now(), req, reply)
	g, hungry := s.mu.group, s.mu.machine.Hungry()
	s.flushLocked()
	if hungry && g != nil {
		g.Schedule()
	}
}

// flush sends the answers that may leave now, and begins a proof if others wait for one.
func (s *Service) flush() {
	s.mu.Lock()
	s.flushLocked()
}

// flushLocked is called with mu held and returns without it.
func (s *Service) flushLocked() {
	var buf [4]sequencer.Reply
	for {
		out := s.mu.machine.Flush(s.cfg.Clock.Now(), buf[:0])
		leader := s.leaderHintLocked()
		p := s.proofLocked()
		s.mu.Unlock()
		deliver(out, leader)
		if p.group == nil {
			return
		}
		if p.number == 0 {
			p.group.Schedule() // for ReadIndex, see Process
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

// proof is a question to a majority of the placement group: does this replica still lead? See
// sequencer.Machine.BeginProof.
type proof struct {
	group        *multiraft.Group // nil: no proof is needed
	number, term uint64           // number 0: it has to be a ReadIndex
}

// proofLocked begins a proof if answers wait for one.
func (s *Service) proofLocked() (p proof) {
	if s.mu.group == nil || !s.wantsProofLocked() {
		return p
	}
	p.group = s.mu.group
	if s.cfg.Clock.Now() >= s.mu.indirectUntil {
		p.number, p.term = s.beginProofLocked()
	}
	return p
}

// wantsProofLocked reports whether answers are waiting for a proof that may begin now.
func (s *Service) wantsProofLocked() bool {
	ahead := s.mu.machine.ProofsAhead()
	return s.mu.machine.WantsProof() || ahead > 0 && s.mu.proofs.Open(ahead)
}

func (s *Service) beginProofLocked() (number, term uint64) {
	s.mu.proofs.Sent()
	return s.mu.machine.BeginProof()
}

// proved handles the outcome of a proof. A failed proof is repeated as a ReadIndex. That also works while the
// group's replicas change, and with nodes of an earlier release.
func (s *Service) proved(p proof, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ok {
		s.mu.machine.Proven(p.number)
		return
	}
	s.mu.machine.ProofFailed(p.number)
	s.mu.indirectUntil = s.cfg.Clock.Now() + s.cfg.LeaseDuration
}

func (s *Service) leaderHintLocked() ids.NodeID {
	if s.mu.leading {
		return 0 // this node, which has just said that it is not the sequencer yet
	}
	return s.mu.leader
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

// handleExchange serves another node's exchange. The request names the node of its session. So a third node
// may forward it for a node that cannot reach the sequencer.
func (s *Service) handleExchange(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	req, err := decodeRequest(payload)
	if err != nil {
		reply(nil, status.Error(codes.InvalidArgument, "pontoon: malformed exchange request"))
		return
	}
	s.exchange(req, func(a sequencer.Answer) { reply(encodeAnswer(&a)) })
}
