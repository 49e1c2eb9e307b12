package multiraft

import (
	"encoding/binary"
	"sync"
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

// proveHedge is how long the first voters may take before the others are asked as well. After proveTimeout
// the proof fails. On a saturated node every call is slow, so the hedge waits hedgeLingers lingers longer.
const (
	proveHedge   = 2 * time.Millisecond
	hedgeLingers = 4
	proveTimeout = 500 * time.Millisecond
)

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
	p := &proof{g: g, e: e, first: int(g.authority.quickest.Load()), done: done}
	p.missing, p.open = (len(e.Others)+1)/2, len(e.Others)
	if p.missing == 0 {
		return true, true
	}
	p.mu.Lock()
	p.timer = time.AfterFunc(proveHedge+hedgeLingers*g.host.pace.Linger(), p.late)
	p.mu.Unlock()
	p.ask((len(e.Others) + 1) / 2)
	return false, false
}

// proof is one question to a majority.
type proof struct {
	g     *Group
	e     *vouch.Authority
	first int // the voter that is asked first, because it answered last time
	done  func(bool)

	mu      sync.Mutex
	timer   *time.Timer // guarded by mu
	hedged  bool        // guarded by mu: proveHedge is over
	asked   int         // guarded by mu: number of voters that were asked, in order
	missing int         // guarded by mu: confirmations that are still needed
	open    int         // guarded by mu: answers that may still come
	over    bool        // guarded by mu
}

// ask sends the question to further voters, until upTo of them have it.
func (p *proof) ask(upTo int) {
	p.mu.Lock()
	from := p.asked
	p.asked = max(from, upTo)
	p.mu.Unlock()
	for i := from; i < upTo; i++ {
		at := (p.first + i) % len(p.e.Others)
		h := p.g.host
		AskPromise(h.ctx, h.cfg.Transport, p.g.r, p.e.Others[at], func(promised uint64, err error) {
			p.answered(at, err == nil && promised <= p.e.Term)
		})
	}
}

// answered counts a voter's answer.
func (p *proof) answered(at int, vouches bool) {
	p.mu.Lock()
	p.open--
	if vouches {
		p.missing--
	}
	proven, possible := p.missing <= 0, p.missing <= p.open
	p.mu.Unlock()
	switch {
	case proven:
		p.g.authority.quickest.Store(int32(at))
		p.end(true)
	case !possible:
		p.end(false)
	case !vouches:
		p.ask(len(p.e.Others))
	}
}

// late is the timer's function. The first time, it asks all other voters. The second time, the proof fails.
func (p *proof) late() {
	p.mu.Lock()
	again := !p.hedged && !p.over
	p.hedged = true
	if again {
		p.timer.Reset(proveTimeout)
	}
	p.mu.Unlock()
	if !again {
		p.end(false)
		return
	}
	p.ask(len(p.e.Others))
}

func (p *proof) end(proven bool) {
	p.mu.Lock()
	over := p.over
	p.over = true
	p.timer.Stop()
	p.mu.Unlock()
	if over {
		return
	}
	p.done(proven && p.g.authority.promised.Load() == p.e.Term)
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
