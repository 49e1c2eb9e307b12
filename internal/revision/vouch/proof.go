package vouch

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// State is the state of a Proof. All states but Pending are final.
type State uint32

// The states of a Proof.
const (
	Pending State = iota
	Proven
	Failed  // a majority is impossible, or did not respond in time
	Skipped // no vouches are collected, because the users of the response prove it themselves or need no proof
)

// Proof counts the vouches for an Authority. It covers the requests that began before its first vouch was
// read. It is safe for concurrent use, and calls its callbacks without a lock.
//
// A nil Proof belongs to a response that the sequencer has proven. Only State, Authority, Completers, Then and
// OnAlmost may be called on it.
type Proof struct {
	authority *Authority
	state     atomic.Uint32 // written under mu

	mu struct {
		sync.Mutex
		vouched, denied uint64 // sets of authority.Others
		then            []func(proven bool)
		almost          []func()
	}
}

// NewProof returns a pending proof without vouches.
func NewProof(a *Authority) *Proof { return &Proof{authority: a} }

// Skip returns a proof in state Skipped, which names the authority but collects no vouches.
func Skip(a *Authority) *Proof {
	p := NewProof(a)
	p.state.Store(uint32(Skipped))
	return p
}

// State returns the current state.
func (p *Proof) State() State {
	if p == nil {
		return Proven
	}
	return State(p.state.Load())
}

// Authority returns what is being proven.
func (p *Proof) Authority() *Authority {
	if p == nil {
		return nil
	}
	return p.authority
}

// Promised records the greatest Raft term that a replica has promised (entered). It is a vouch unless that is later
// than the sequencer's. Replicas that are not voters are ignored.
func (p *Proof) Promised(replica ids.ReplicaID, term uint64) {
	if term > p.authority.Term {
		p.Deny(replica)
		return
	}
	p.count(p.authority.bit(replica), 0)
}

// Deny records that a voter will not vouch.
func (p *Proof) Deny(replica ids.ReplicaID) { p.count(0, p.authority.bit(replica)) }

func (p *Proof) count(vouched, denied uint64) {
	p.mu.Lock()
	p.mu.vouched |= vouched
	p.mu.denied |= denied
	missing, open := p.missingLocked(), len(p.authority.Others)-bits.OnesCount64(p.mu.vouched|p.mu.denied)
	var almost []func()
	if missing == 1 && open > 0 {
		almost, p.mu.almost = p.mu.almost, nil
	}
	p.mu.Unlock()
	switch {
	case missing <= 0:
		p.end(Proven)
	case missing > open:
		p.end(Failed)
	}
	for _, f := range almost {
		f()
	}
}

func (p *Proof) missingLocked() int { return p.authority.needed() - bits.OnesCount64(p.mu.vouched) }

// Fail abandons a pending proof. That is always safe.
func (p *Proof) Fail() { p.end(Failed) }

func (p *Proof) end(s State) {
	p.mu.Lock()
	if p.State() != Pending {
		p.mu.Unlock()
		return
	}
	p.state.Store(uint32(s))
	then, almost := p.mu.then, p.mu.almost
	p.mu.then, p.mu.almost = nil, nil
	p.mu.Unlock()
	for _, f := range almost {
		f()
	}
	for _, f := range then {
		f(s == Proven)
	}
}

// Then calls f once the state is final, possibly before it returns. f must not block.
func (p *Proof) Then(f func(proven bool)) {
	if p != nil {
		p.mu.Lock()
		if p.State() == Pending {
			p.mu.then = append(p.mu.then, f)
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()
	}
	f(p.State() == Proven)
}

// OnAlmost calls f once at most one vouch is missing or the state is final, possibly before it returns. f must
// not block.
func (p *Proof) OnAlmost(f func()) {
	if p != nil {
		p.mu.Lock()
		if p.State() == Pending && p.missingLocked() > 1 {
			p.mu.almost = append(p.mu.almost, f)
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()
	}
	f()
}

// Completers returns the voters whose vouch alone would complete a pending proof.
func (p *Proof) Completers() []Voter {
	if p.State() != Pending {
		return nil
	}
	voters, missing := p.open(nil)
	if missing != 1 {
		return nil
	}
	return voters
}

// open appends the voters that have not been counted, and returns how many of them must vouch.
func (p *Proof) open(voters []Voter) (_ []Voter, missing int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, v := range p.authority.Others {
		if (p.mu.vouched|p.mu.denied)&(1<<i) == 0 {
			voters = append(voters, v)
		}
	}
	return voters, p.missingLocked()
}
