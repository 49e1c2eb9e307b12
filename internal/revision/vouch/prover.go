package vouch

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// suspendFor is the number of timeouts for which a node leaves proofs to the sequencer after one has failed.
// The sequencer may reach voters that this node cannot, and it can fall back on a ReadIndex.
const suspendFor = 10

// throttleHolds is how long a voter's interval counts once that voter is no longer asked. A busy voter revises its
// interval several times within it.
const throttleHolds = 50 * time.Millisecond

// throttle is a voter's request for a least interval between proofs.
type throttle struct {
	voter    ids.NodeID
	interval time.Duration
	heard    time.Time
}

// Config configures a Prover.
type Config struct {
	Self ids.NodeID
	// Promise returns this node's placement replica and the greatest Raft term that it has promised (entered). ok is
	// false if there is no replica.
	Promise func() (replica ids.ReplicaID, term uint64, ok bool)
	Ask     AskFunc
	Timeout time.Duration // after which a proof fails
	Pace    *pace.Meter
}

// Prover collects the proofs of one node. Requests share a proof until it starts. One proof is in flight at a
// time, or more at the pace of a slow network.
type Prover struct {
	cfg       Config
	collector *Collector
	latest    atomic.Pointer[Authority]
	held      atomic.Int32

	mu struct {
		sync.Mutex
		waiting   []*Proof // not started; one for each authority
		flying    []*Proof // in the order of their start
		window    pace.Window
		throttle  throttle // the strictest recent one
		suspended *Authority
		until     time.Time
		closed    bool
	}
}

// NewProver returns a prover. It has no goroutine.
func NewProver(cfg Config) *Prover {
	p := &Prover{cfg: cfg, collector: NewCollector(cfg.Pace, cfg.Timeout)}
	p.mu.window = pace.Window{Meter: cfg.Pace, Wake: p.start}
	return p
}

// Worthwhile reports whether this node should offer to prove a response that is expected to have the given authority.
// On a fast network it should only if that adds no remote call, because the sequencer's own proofs are shared by all
// nodes. If the authority is unknown, or probe is set, an offer is the way to learn it.
func (p *Prover) Worthwhile(a *Authority, probe bool) bool {
	if a == nil {
		return true
	}
	p.mu.Lock()
	suspended := a.Equal(p.mu.suspended) && time.Now().Before(p.mu.until)
	p.mu.Unlock()
	return !suspended && (probe || p.cfg.Pace.Interval() > 0 || p.decides(a) || p.hostsSequencer(a))
}

// decides reports whether this node's vouch alone completes a proof.
func (p *Prover) decides(a *Authority) bool {
	return a.needed() == 1 && p.amongOthers(a)
}

// hostsSequencer reports whether this node runs the sequencer: it has a placement replica that is not in a.Others. Its
// proofs cost as much as the sequencer's, but it skips those that no request needs, as when a follower proves its own
// get. A placement learner looks the same until it is promoted, which only costs it some calls.
func (p *Prover) hostsSequencer(a *Authority) bool {
	_, _, hasReplica := p.cfg.Promise()
	return hasReplica && !p.amongOthers(a)
}

func (p *Prover) amongOthers(a *Authority) bool {
	return slices.ContainsFunc(a.Others, func(v Voter) bool { return v.Node == p.cfg.Self })
}

// Enlist returns a proof whose vouches are all read after the call began. It sends nothing and calls no
// callback, so the caller may hold a lock. Call Start afterwards.
func (p *Prover) Enlist(a *Authority) *Proof {
	if p.decides(a) {
		proof := NewProof(a)
		if p.vouchLocally(proof); proof.State() == Proven {
			return proof
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, proof := range p.mu.waiting {
		if proof.authority.Equal(a) && proof.State() == Pending {
			return proof
		}
	}
	proof := NewProof(a)
	if p.mu.closed {
		proof.Fail()
	} else {
		p.mu.waiting = append(p.mu.waiting, proof)
	}
	return proof
}

func (p *Prover) vouchLocally(proof *Proof) {
	if replica, term, ok := p.cfg.Promise(); ok {
		proof.Promised(replica, term)
	}
}

// Learn sets the sequencer's term and voters that Offer assumes. nil means that the sequencer proves its own responses.
func (p *Prover) Learn(a *Authority) { p.latest.Store(a) }

// Throttle sets the least interval between two proofs, as a voter's response has asked. A proof asks several voters, so
// the strictest one counts. Otherwise each response of a quiet voter would lift the limit of a busy one.
func (p *Prover) Throttle(voter ids.NodeID, interval time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	strictest := &p.mu.throttle
	stillHolds := voter != strictest.voter && time.Since(strictest.heard) < throttleHolds
	if stillHolds && interval < strictest.interval {
		return
	}
	*strictest = throttle{voter: voter, interval: interval, heard: time.Now()}
	p.mu.window.Throttle(interval)
}

// Offer starts a proof for a request that is about to be sent. It returns nil if the request should ask for a
// proven response instead, or if p is nil.
func (p *Prover) Offer() *Proof {
	if p == nil {
		return nil
	}
	a := p.latest.Load()
	if a == nil || !p.Worthwhile(a, false) {
		return nil
	}
	defer p.Start()
	return p.Enlist(a)
}

// Resume returns the proof for a response with the given authority: the offered one if it fits, else a new one.
func (p *Prover) Resume(offered *Proof, a *Authority) *Proof {
	if offered.Authority().Equal(a) {
		return offered
	}
	defer p.Start()
	return p.Enlist(a)
}

// Together calls f, and starts the proofs that f enlists only afterwards, so that they are merged into one. f must not
// block. p may be nil.
func (p *Prover) Together(f func()) {
	if p != nil {
		p.held.Add(1)
		defer p.start()
		defer p.held.Add(-1)
	}
	f()
}

// Start starts the enlisted proofs, as far as the window allows. The others start automatically later.
func (p *Prover) Start() {
	if p.held.Load() == 0 {
		p.start()
	}
}

func (p *Prover) start() {
	for proof := p.next(); proof != nil; proof = p.next() {
		p.vouchLocally(proof)
		for _, v := range proof.authority.Others {
			if v.Node == p.cfg.Self {
				proof.Deny(v.Replica) // no effect if it has vouched; otherwise this node has lost that replica
			}
		}
		p.collector.Collect(proof, p.cfg.Ask, func(proven bool) { p.ended(proof, proven) })
	}
}

// next takes a waiting proof that may start now. From then on no request can share it.
func (p *Prover) next() *Proof {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, proof := range p.mu.waiting {
		ahead := 0
		for _, other := range p.mu.flying {
			if other.authority.Equal(proof.authority) {
				ahead++
			}
		}
		if !p.mu.window.Throttled(ahead) && (ahead == 0 || p.mu.window.Open(ahead)) {
			p.mu.window.Sent()
			p.mu.waiting, p.mu.flying = slices.Delete(p.mu.waiting, i, i+1), append(p.mu.flying, proof)
			return proof
		}
	}
	return nil
}

// ended removes a proof from the window. A success also covers the proofs that started before it.
func (p *Prover) ended(proof *Proof, proven bool) {
	var covered []*Proof
	p.mu.Lock()
	i := slices.Index(p.mu.flying, proof)
	for _, earlier := range p.mu.flying[:i] {
		if proven && earlier.authority.Equal(proof.authority) {
			covered = append(covered, earlier)
		}
	}
	p.mu.flying = slices.Delete(p.mu.flying, i, i+1)
	if !proven {
		p.mu.suspended, p.mu.until = proof.authority, time.Now().Add(suspendFor*p.cfg.Timeout)
	}
	p.mu.Unlock()
	for _, earlier := range covered {
		earlier.end(Proven)
	}
	p.start()
}

// Drain waits until the proofs that are enlisted or in flight have ended, or until ctx ends.
func (p *Prover) Drain(ctx context.Context) {
	p.mu.Lock()
	all := slices.Concat(p.mu.flying, p.mu.waiting)
	p.mu.Unlock()
	p.start()
	for _, proof := range all {
		ended := make(chan struct{})
		proof.Then(func(bool) { close(ended) })
		select {
		case <-ended:
		case <-ctx.Done():
			return
		}
	}
}

// Close fails all pending proofs, and those that are enlisted later.
func (p *Prover) Close() {
	p.mu.Lock()
	all := slices.Concat(p.mu.flying, p.mu.waiting)
	p.mu.waiting, p.mu.closed = nil, true
	p.mu.window.Stop()
	p.mu.Unlock()
	for _, proof := range all {
		proof.Fail()
	}
}
