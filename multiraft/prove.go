package multiraft

import (
	"encoding/binary"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file proves leadership without a turn of the group, for a leader that needs a proof for each answer.
// It asks other voters for the greatest term in which they have promised anything:
//
//	leader in term 7 ──MethodProve──► voter: 7      a majority with itself: no later leader had been elected
//	                 ◄───────────────               when the question was sent
//
// A later leader has the votes of a majority, and each of these voters promised its term before it sent the
// vote. Raft's ReadIndex proves the same with heartbeats to all voters and a turn of the group at each of
// them.

// proveTimeout is how long a proof waits for a majority.
const proveTimeout = 500 * time.Millisecond

// Prove finds out whether this replica, the leader in a term, was still the newest leader at some moment
// after the call. ok is false if it was not, or if that is unknown. ReadIndex takes longer, but gives an
// answer in more cases.
//
// If the answer is known at once, it is returned. Otherwise done is called once, later. It must not block.
// Any goroutine may call Prove.
func (g *Group) Prove(term uint64, done func(ok bool)) (ok, known bool) {
	e := g.authority.current()
	if e == nil || e.Term != term {
		return false, true
	}
	if len(e.Others) == 0 {
		return true, true
	}
	g.host.vouches.Collect(vouch.NewProof(e), g.askPromise, func(proven bool) {
		done(proven && g.authority.promised.Load() == term)
	})
	return false, false
}

func (g *Group) askPromise(v vouch.Voter, done func(term uint64, err error)) {
	AskPromise(g.host.ctx, g.host.cfg.Transport, g.r, v, done)
}

// HandleProve answers another node's question of MethodProve.
func (h *Host) HandleProve(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	r, replica, ok := vouch.DecodeRequest(payload)
	if !ok {
		reply(nil, status.Error(codes.InvalidArgument, "pontoon: malformed proof request"))
		return
	}
	g := h.Group(r)
	if g == nil || g.replica != replica || g.inbox.removing.Load() || g.authority.stopped.Load() {
		reply(nil, &ids.WrongRangeError{Range: r})
		return
	}
	reply(binary.AppendUvarint(nil, g.authority.promised.Load()), nil)
}
