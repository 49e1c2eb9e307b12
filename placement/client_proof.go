package placement

import (
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// This file connects the client to its prover, which proves the sequencer's unproven responses.

func (c *Client) initProver() {
	c.prover = vouch.NewProver(vouch.Config{
		Self: c.cfg.Node, Promise: c.cfg.Local.promise, Ask: c.askPromise, Timeout: c.cfg.LeaseDuration, Pace: c.Pace(),
	})
	c.mu.x.UseProver(c.prover)
	if c.cfg.Local != nil {
		c.cfg.Local.prover.Store(c.prover)
	}
}

// Prover returns the node's prover, for readers that prove their claims themselves.
func (c *Client) Prover() *vouch.Prover { return c.prover }

func (c *Client) askPromise(v vouch.Voter, done func(term uint64, err error)) {
	if c.cfg.Transport == nil {
		done(0, transport.ErrNotSent)
		return
	}
	request := vouch.EncodeRequest(ids.PlacementRange, v.Replica)
	c.cfg.Transport.Go(c.ctx, v.Node, transport.MethodProve, request, func(payload []byte, err error) {
		term, interval, err := vouch.DecodeResponse(payload, err)
		if err == nil {
			c.prover.Throttle(interval)
		}
		done(term, err)
	})
}

// promise implements vouch.Config.Promise. s may be nil.
func (s *Service) promise() (replica ids.ReplicaID, term uint64, ok bool) {
	if s == nil {
		return 0, 0, false
	}
	g := s.seq.group.Load()
	if g == nil {
		return 0, 0, false
	}
	return g.Promise()
}

// servedByLocked notes the response that has just arrived. A deposed sequencer responds too, so only a proven
// response counts as heard. It returns the proof if the caller has to pass it to watchProof.
func (c *Client) servedByLocked() (watch *vouch.Proof) {
	c.mu.answered = c.now()
	switch p := c.mu.x.LastProof(); {
	case p.State() == vouch.Proven:
		c.mu.heard = c.mu.answered
	case p.State() != vouch.Skipped && p != c.mu.watched:
		c.mu.watched = p
		return p
	}
	return nil
}

// watchProof delivers the results that wait for a proof of session n when it ends. If it fails, the session is
// closed, because there is probably a new sequencer.
func (c *Client) watchProof(n uint64, p *vouch.Proof) {
	p.Then(func(proven bool) {
		c.mu.Lock()
		if cur, _, open := c.mu.x.Session(); proven {
			c.mu.heard = c.now()
		} else if cur == n && open {
			c.log.Info("failed to prove the sequencer's response: closing the session")
			c.mu.x.Close()
			c.lostLocked(0, c.now())
		}
		c.drive()
	})
}
