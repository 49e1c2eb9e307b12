package multiraft

import (
	"context"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// This file lets another node collect a leader's proof: see package vouch. Any goroutine may call its exported functions.

// authority is what other goroutines need to prove a replica's leadership, or to vouch for another's, without a turn.
type authority struct {
	promised   atomic.Uint64                   // greatest term of any vote or message; set before it is sent
	electorate atomic.Pointer[vouch.Authority] // nil unless this replica leads; replaced, never changed
	stopped    atomic.Bool                     // the replica may have lost promises, so it must not vouch
}

// update publishes the voters that can prove this replica's leadership. It publishes none unless the replica leads
// and a single plain majority decides. Only the worker that holds the group may call it.
func (a *authority) update(s *Status, conf *raftpb.ConfState, m *members) {
	a.stopped.Store(s.Stopped)
	if s.Role != Leader || len(conf.GetVotersOutgoing()) > 0 {
		a.electorate.Store(nil)
		return
	}
	e := &vouch.Authority{Term: s.Term}
	for _, id := range conf.GetVoters() {
		if id := ids.ReplicaID(id); id != m.self {
			e.Others = append(e.Others, vouch.Voter{Replica: id, Node: m.nodeOf(id)})
		}
	}
	a.electorate.Store(e)
}

// current returns the term and the other voters as update published them, or nil once the replica is in a later term.
func (a *authority) current() *vouch.Authority {
	if e := a.electorate.Load(); e != nil && a.promised.Load() == e.Term {
		return e
	}
	return nil
}

// Authority returns the term in which this replica leads and the other voters, and thereby vouches for that
// term. It returns nil if the replica does not lead, has promised a later term, is the only voter, or is in a
// joint configuration.
func (g *Group) Authority() *vouch.Authority {
	e := g.authority.current()
	if e == nil || len(e.Others) == 0 {
		return nil
	}
	return e
}

// Promise returns the replica and the greatest term that it has promised. ok is false if it has stopped or is
// being removed.
func (g *Group) Promise() (replica ids.ReplicaID, term uint64, ok bool) {
	return g.replica, g.authority.promised.Load(), !g.inbox.removing.Load() && !g.authority.stopped.Load()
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
