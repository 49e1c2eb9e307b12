package sequencer

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestActivity drives nodes against a sequencer. A node is quiet since a revision exactly if nothing after it can
// have changed the ranges that the node has claimed there.
func TestActivity(t *testing.T) {
	const nodes, start = 4, 50
	for seed := range uint64(20) {
		rng, s := rand.New(rand.NewPCG(seed, 0)), State{Ceiling: start}
		m := NewMachine(Config{Node: 1, LeaseDuration: modelD}, 0, s, Fresh{Floor: -1})
		m.Changed(true, 1)
		m.Applied(0, 1, nil, s, Fresh{Floor: -1})
		for range 2 { // the lease, and a ceiling
			for _, c := range m.Tick(0) {
				s.Apply(c)
				m.Applied(0, 1, c.Lease, s, Fresh{Floor: -1})
			}
		}
		var xs [nodes + 1]*Exchanger
		send := func(x *Exchanger, req Request) {
			m.Submit(0, req, nil)
			x.Receive(req.Session.N, req.Seq, m.Flush(0, nil)[0].Answer)
		}
		// unsafe has, for each node, the revisions that a claim must have reached.
		unsafe := [nodes + 1][]ids.Revision{}
		mark := func(rev ids.Revision, only ids.NodeID) {
			for n := ids.NodeID(1); n <= nodes; n++ {
				if only == 0 || only == n {
					unsafe[n] = append(unsafe[n], rev)
				}
			}
		}
		mark(start, 0)
		for n := ids.NodeID(1); n <= nodes; n++ {
			xs[n] = NewExchanger(n, 1)
			send(xs[n], xs[n].Open())
		}
		for term := range uint64(100) {
			n := ids.NodeID(1 + rng.IntN(nodes))
			joins := []exchange.Join{{WantsActivity: true}, {Want: rng.IntN(3), Local: rng.IntN(8) > 0}, {Want: rng.IntN(2), Local: true}}
			if rng.IntN(10) == 0 {
				joins[2].Range, joins[2].Term, joins[2].Proven = 7, 1+term, xs[n].Known()
			} else if rng.IntN(10) == 0 { // as after a merge, which brings another node's keys here in the same term
				joins[2].Range, joins[2].Term, joins[2].Proven = 100+ids.RangeID(n), 1, xs[n].Known()
				joins[2].Generation = ids.Generation(1 + term)
			}
			for _, j := range joins {
				j.Auth = exchange.Internal
				xs[n].Join(0, j)
			}
			req, _ := xs[n].Next(false)
			send(xs[n], req)
			a := xs[n].Take(nil)[0].Result.Activity
			if joins[2].Range != 0 {
				mark(a.Current+1, 0)
			}
			for other := ids.NodeID(1); other <= nodes; other++ {
				least := slices.Max(unsafe[other])
				if a.Quiet(other, least-1) || !a.Quiet(other, least) {
					t.Fatalf("seed %d: node %d must be quiet exactly from %d on: %+v", seed, other, least, a)
				}
			}
			if joins[1].Want > 0 && !joins[1].Local {
				n = 0
			}
			if req.Wanted > 0 {
				mark(a.Current+ids.Revision(req.Wanted), n)
			}
		}
	}
}
