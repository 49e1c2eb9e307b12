package multiraft

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// This file lets another node collect a leader's proof: see package vouch. Any goroutine may call its functions.

// Authority returns the term in which this replica leads and the other voters, and thereby vouches for that
// term. It returns nil if the replica does not lead, has promised a later term, is the only voter, or is in a
// joint configuration.
func (g *Group) Authority() *vouch.Authority {
	e := g.electorate.Load()
	if e == nil || len(e.Others) == 0 || g.promised.Load() != e.Term {
		return nil
	}
	return e
}

// Promise returns the replica and the greatest term that it has promised. ok is false if it is being removed.
func (g *Group) Promise() (replica ids.ReplicaID, term uint64, ok bool) {
	return g.replica, g.promised.Load(), !g.inbox.removing.Load()
}

// AskPromise gets the greatest term that a voter on another node has promised. Host.HandleProve responds.
func AskPromise(
	ctx context.Context, t transport.Transport, r ids.RangeID, v vouch.Voter, done func(term uint64, err error),
) {
	t.Go(ctx, v.Node, transport.MethodProve, vouch.EncodeRequest(r, v.Replica), func(payload []byte, err error) {
		term, _, err := vouch.DecodeResponse(payload, err)
		done(term, err)
	})
}
