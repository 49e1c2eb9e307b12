package vouch

import (
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// response is how a voter responds to one call.
type response struct {
	after time.Duration
	term  uint64
	err   error
}

// network has a collector on a node that needs two vouches from the voters 2 to 5.
type network struct {
	t         *testing.T
	meter     pace.Meter
	collector *Collector
}

func newNetwork(t *testing.T, near ...ids.NodeID) *network {
	n := &network{t: t}
	n.meter.SetNear(near...)
	n.meter.Observe(1, time.Millisecond)
	n.collector = NewCollector(&n.meter, time.Second)
	return n
}

// tally describes a series of proofs.
type tally struct {
	calls   int
	byNode  map[ids.NodeID]int
	delayed int // proofs that took longer than a millisecond
	longest time.Duration
}

// prove runs proofs sequentially.
func (n *network) prove(proofs int, respond func(ids.NodeID) response) tally {
	type call struct {
		node ids.NodeID
		done func(uint64, error)
	}
	sum, calls, ended := tally{byNode: map[ids.NodeID]int{}}, make(chan call, 4), make(chan bool, 1)
	for range proofs {
		began := time.Now()
		n.collector.Collect(NewProof(authority(5)),
			func(v Voter, done func(uint64, error)) { calls <- call{v.Node, done} }, func(proven bool) { ended <- proven })
		for proven := false; !proven; {
			select {
			case c := <-calls:
				r := respond(c.node)
				sum.calls++
				sum.byNode[c.node]++
				time.AfterFunc(r.after, func() { c.done(r.term, r.err) })
			case proven = <-ended:
				if !proven {
					n.t.Fatal("a proof failed although a majority vouches")
				}
			}
		}
		if sum.longest = max(sum.longest, time.Since(began)); time.Since(began) > time.Millisecond {
			sum.delayed++
		}
	}
	return sum
}

func healthy(ids.NodeID) response { return response{after: time.Millisecond} }

func TestCollectorPrefersItsZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if got := newNetwork(t, 4, 5).prove(1000, healthy); got.calls != 2002 || got.byNode[4]+got.byNode[5] != 2000 {
			t.Errorf("%+v, want two calls per proof within the zone, and one probe of each other voter", got)
		}
	})
}

func TestCollectorFindsFastVotersWithoutLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		got := n.prove(1000, func(node ids.NodeID) response {
			if node < 4 {
				return response{after: 20 * time.Millisecond}
			}
			return healthy(node)
		})
		if got.calls > 2006 || got.delayed > 1 {
			t.Errorf("%+v, want two calls per proof, and no wait for a distant voter once it is known", got)
		}
	})
}

func TestCollectorAvoidsFaultyVoter(t *testing.T) {
	for name, tc := range map[string]struct {
		response
		delayed int
		longest time.Duration
	}{
		"dead":       {response{err: errors.New("unreachable")}, 0, time.Millisecond},
		"later term": {response{term: 8}, 0, time.Millisecond},
		"frozen":     {response{after: time.Hour}, 1, 5 * time.Millisecond},
		"slow":       {response{after: 50 * time.Millisecond}, 1, 5 * time.Millisecond},
		"never late": {response{after: 2900 * time.Microsecond}, 6, 3 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t, 5)
			n.prove(100, healthy)
			got := n.prove(3000, func(node ids.NodeID) response {
				if node == 5 {
					return tc.response
				}
				return healthy(node)
			})
			if got.calls > 6015 || got.delayed > tc.delayed || got.longest > tc.longest {
				t.Errorf("%s: %+v, want at most %d proofs delayed, up to %v", name, got, tc.delayed, tc.longest)
			}
			if got := n.prove(2000, healthy); got.byNode[5] < 990 {
				t.Errorf("%s: %+v, want the nearby voter back within a second of its recovery", name, got)
			}
		})
	}
}

// Saturated voters respond late and irregularly. Hedging all the time would add to their load.
func TestCollectorRarelyHedgesUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(1, 0))
		got := newNetwork(t).prove(2000, func(ids.NodeID) response {
			return response{after: time.Duration(rng.ExpFloat64() * float64(15*time.Millisecond))}
		})
		if t.Logf("%+v", got); got.calls > 4600 {
			t.Error("want at most 2.3 calls per proof")
		}
	})
}

func TestCollectorForgetsFormerVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCollector(nil, time.Second)
		for node := range ids.NodeID(100) {
			proof := NewProof(&Authority{Term: 7, Others: []Voter{{1, node}}})
			c.Collect(proof, func(_ Voter, done func(uint64, error)) { done(7, nil) }, func(bool) {})
			time.Sleep(forgetAfter)
		}
		if len(c.peers) > 2 {
			t.Errorf("%d nodes are remembered", len(c.peers))
		}
	})
}
