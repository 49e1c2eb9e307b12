package vouch

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// A voter is late once it has taken hedgeMargin longer than its response times suggest. The queues of a saturated
	// node add up to hedgeLingers lingers to a call.
	hedgeMargin  = 2 * time.Millisecond
	hedgeLingers = 4
	// probeEvery is how often a proof also asks a voter that it does not need, to notice that it has become faster.
	probeEvery = time.Second
	// remoteFactor is how many times faster a voter in another zone must be to be preferred.
	remoteFactor = 2
	// forgetAfter bounds the memory for nodes that have left.
	forgetAfter = time.Minute
)

// AskFunc gets the greatest Raft term that a voter on another node has promised. It calls done exactly once.
type AskFunc func(v Voter, done func(term uint64, err error))

// Collector gets vouches from other nodes. It asks only as many voters as a proof lacks, preferring fast ones in this
// node's zone. If one of them denies or is late, it hedges by asking the rest, and later proofs avoid that voter. The
// choice affects only cost and latency, because the Proof does the counting.
//
// A Collector is safe for concurrent use, and has no goroutine.
type Collector struct {
	meter   *pace.Meter
	timeout time.Duration

	mu    sync.Mutex
	peers map[ids.NodeID]*peer // guarded by mu, as are the peers
}

// NewCollector returns a collector whose proofs fail if no majority has responded within timeout of the hedge. meter may
// be nil.
func NewCollector(meter *pace.Meter, timeout time.Duration) *Collector {
	return &Collector{meter: meter, timeout: timeout, peers: map[ids.NodeID]*peer{}}
}

// peer has the recent response times of a node, smoothed as in TCP (RFC 6298).
type peer struct {
	mean, deviation time.Duration
	asked, heard    time.Time
	suspect         bool // it has denied or been late since its last vouch
}

func (p *peer) observe(took time.Duration, now time.Time) {
	if now.Sub(p.heard) > probeEvery/2 { // probes are too rare to correct an average
		p.mean, p.deviation = took, took/2
	} else {
		p.deviation += ((took - p.mean).Abs() - p.deviation) / 4
		p.mean += (took - p.mean) / 8
	}
	p.heard = now
}

// candidate is a voter that a proof may ask.
type candidate struct {
	Voter
	peer      *peer
	rank      time.Duration // the lowest is asked first
	first     bool          // it is asked without waiting for the hedge
	responded bool          // guarded by Collector.mu
}

// collection is the state of the calls for one proof.
type collection struct {
	c          *Collector
	proof      *Proof
	ask        AskFunc
	candidates []candidate

	timer  *time.Timer // first for the hedge, then for the timeout; set under Collector.mu
	hedged bool        // guarded by Collector.mu: all candidates were asked
	late   bool        // guarded by Collector.mu: the timer has fired once
}

// Collect asks for the vouches that a proof lacks. It calls done once the proof has ended, possibly before it returns.
// done must not block.
func (c *Collector) Collect(proof *Proof, ask AskFunc, done func(proven bool)) {
	if proof.State() != Pending {
		proof.Then(done)
		return
	}
	var buf [8]Voter
	voters, missing := proof.open(buf[:0])
	col, now := &collection{c: c, proof: proof, ask: ask}, time.Now()
	c.mu.Lock()
	var hedge time.Duration
	col.candidates, hedge = c.chooseLocked(voters, missing, now)
	col.timer = time.AfterFunc(hedge, col.expired)
	c.mu.Unlock()
	proof.Then(func(proven bool) {
		col.timer.Stop()
		done(proven)
	})
	col.send(true, now)
}

// chooseLocked decides which voters are asked first, and after what time the others are.
func (c *Collector) chooseLocked(voters []Voter, missing int, now time.Time) (_ []candidate, hedge time.Duration) {
	candidates := make([]candidate, len(voters))
	for i, v := range voters {
		p := c.peerLocked(v.Node, now)
		rank := p.mean
		if p.suspect {
			rank = math.MaxInt64
		} else if !c.meter.Near(v.Node) {
			rank *= remoteFactor
		}
		candidates[i] = candidate{Voter: v, peer: p, rank: rank}
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.rank, b.rank) })
	for i := range candidates {
		p := candidates[i].peer
		if i < missing {
			hedge = max(hedge, p.mean+4*p.deviation)
		}
		if i < missing || now.Sub(p.asked) >= probeEvery {
			candidates[i].first, p.asked = true, now
		}
	}
	// The limit keeps the response times of a past outage from delaying the hedge.
	return candidates, min(hedge, c.timeout/4) + hedgeMargin + hedgeLingers*c.meter.Linger()
}

func (c *Collector) peerLocked(node ids.NodeID, now time.Time) *peer {
	p := c.peers[node]
	if p == nil {
		maps.DeleteFunc(c.peers, func(_ ids.NodeID, p *peer) bool { return now.Sub(p.asked) > forgetAfter })
		p = &peer{mean: c.meter.RoundTrip(), asked: now.Add(-probeEvery)}
		c.peers[node] = p
	}
	return p
}

// send asks either the first candidates or the others.
func (col *collection) send(first bool, now time.Time) {
	for i := range col.candidates {
		if v := &col.candidates[i]; v.first == first && col.proof.State() == Pending {
			col.ask(v.Voter, func(term uint64, err error) { col.responded(v, now, term, err) })
		}
	}
}

func (col *collection) responded(v *candidate, sent time.Time, term uint64, err error) {
	now, denied := time.Now(), err != nil || term > col.proof.authority.Term
	col.c.mu.Lock()
	v.responded, v.peer.suspect = true, denied
	if err == nil {
		v.peer.observe(now.Sub(sent), now)
	}
	col.c.mu.Unlock()
	if err != nil {
		col.proof.Deny(v.Replica)
	} else {
		col.proof.Promised(v.Replica, term)
	}
	if denied {
		col.hedge()
	}
}

// hedge asks the remaining candidates, once.
func (col *collection) hedge() {
	col.c.mu.Lock()
	again := col.hedged
	col.hedged = true
	col.c.mu.Unlock()
	if !again {
		col.send(false, time.Now())
	}
}

// expired is the timer's function. The first time, it hedges. The second time, the proof fails.
func (col *collection) expired() {
	col.c.mu.Lock()
	again := col.late
	col.late = true
	for i := range col.candidates {
		if v := &col.candidates[i]; v.first && !v.responded {
			v.peer.suspect = true
		}
	}
	col.c.mu.Unlock()
	if again {
		col.proof.Fail()
		return
	}
	col.timer.Reset(col.c.timeout)
	col.proof.Then(func(bool) { col.timer.Stop() }) // the proof may have ended before the Reset
	col.hedge()
}
