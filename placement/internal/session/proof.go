package session

import (
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// This file connects the Session to its vouch.Prover, which checks that the sequencer of a response was not deposed.

func (s *Session) initProver() {
	s.prover = vouch.NewProver(vouch.Config{
		Self: s.cfg.Node, Promise: s.cfg.Local.Promise, Ask: s.askPromise, Timeout: s.cfg.Timeout, Pace: s.cfg.Transport.Pace(),
	})
	s.mu.x.UseProver(s.prover)
}

// Prover returns the node's prover, for readers that prove their claims themselves.
func (s *Session) Prover() *vouch.Prover { return s.prover }

func (s *Session) askPromise(v vouch.Voter, done func(term uint64, err error)) {
	request := vouch.EncodeRequest(ids.PlacementRange, v.Replica)
	s.cfg.Transport.Go(s.ctx, v.Node, transport.MethodProve, request, func(payload []byte, err error) {
		term, interval, err := vouch.DecodeResponse(payload, err)
		if err == nil {
			s.prover.Throttle(v.Node, interval)
		}
		done(term, err)
	})
}

// servedByLocked records the response that has just arrived. A deposed sequencer responds too, so only a proven
// response shows that the sequencer is reachable. It returns the proof if the caller must pass it to watchProof.
func (s *Session) servedByLocked() (watch *vouch.Proof) {
	s.mu.answered = s.now()
	switch p := s.mu.x.LastProof(); {
	case p.State() == vouch.Proven:
		s.mu.heard = s.mu.answered
	case p.State() != vouch.Skipped && p != s.mu.watched:
		s.mu.watched = p
		return p
	}
	return nil
}

// watchProof delivers the results that wait for a proof of session n when it ends. If it fails, the session is
// closed, because there is probably a new sequencer.
func (s *Session) watchProof(n uint64, p *vouch.Proof) {
	p.Then(func(proven bool) {
		s.mu.Lock()
		if cur, _, open := s.mu.x.Session(); proven {
			s.mu.heard = s.now()
		} else if cur == n && open {
			s.log.Info("failed to prove the sequencer's response: closing the session")
			s.mu.x.Close()
			s.lostLocked(0, s.now())
		}
		s.drive()
	})
}
