package multiraft

import (
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var earlySeeds = flag.Int("multiraft.early-seeds", 6, "random schedules of TestEarlyEntriesUnderFaults")

// TestEarlyEntriesUnderFaults mixes ordinary, early and stale entries with deposed sequencers, crashes, lost
// messages, slow disks, transfers and outages that end in a snapshot. No disk may get a stale entry, replicas
// must agree, and no committed entry may be lost.
//
//longtest:search -multiraft.early-seeds=10
func TestEarlyEntriesUnderFaults(t *testing.T) {
	var reloads, proposals float64
	for seed := range longtest.Seeds(int64(*earlySeeds)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			runEarly(t, 3+2*int(seed%2), seed, func(e *earlyTest) {
				var proofs sync.WaitGroup
				for step := range 400 {
					e.randomFault()
					e.randomProposal(step, &proofs)
					time.Sleep(time.Duration(e.random.IntN(20)) * time.Millisecond)
				}
				e.endFaults()
				proofs.Wait()
				reloads += e.sum(func(h *Host) float64 { return count(h.metrics.reloads) })
				proposals += e.sum(func(h *Host) float64 { return count(h.metrics.earlyProposals) })
			})
		})
	}
	t.Logf("%v early entries, %v reloads", proposals, reloads)
	if reloads == 0 {
		t.Error("no schedule has caused a reload")
	}
}

func (e *earlyTest) randomFault() {
	n := e.nodes[e.random.IntN(len(e.nodes))]
	switch e.random.IntN(150) {
	case 0:
		n.crash()
		n.restart()
	case 1:
		e.net.Isolate(n.id)
	case 2:
		e.net.SetDropRaft(0.2)
	case 3:
		e.slowSync[n.id].Store(int64(60 * time.Millisecond))
	case 4, 5:
		n.host.Group(e.r).TransferLeader(ids.ReplicaID(n.id))
	case 6:
		time.Sleep(3 * time.Second) // the log is truncated, or the group falls asleep
	case 7, 8, 9, 10, 11:
		e.endFaults()
	case 12, 13, 14, 15:
		term := e.promised[0].Load() + 1
		for i := range e.promised {
			e.promised[i].Store(term)
		}
	}
}

func (e *earlyTest) endFaults() {
	e.net.SetDropRaft(0)
	for _, n := range e.nodes {
		e.net.Reconnect(n.id)
		e.slowSync[n.id].Store(0)
	}
}

// randomProposal proposes on every replica that takes itself for the leader.
func (e *earlyTest) randomProposal(step int, proofs *sync.WaitGroup) {
	for _, n := range e.nodes {
		if e.status(n).Role != Leader {
			continue
		}
		data, s, proven := fmt.Sprint(step), Stamp{Term: e.promised[0].Load()}, e.random.IntN(30) > 0
		switch kind := e.random.IntN(40); {
		case kind < 10:
			n.machines[e.r].submit(n.host.Group(e.r), data)
			continue
		case kind == 10 && s.Term > 0:
			data, s.Term, proven = stale+data, s.Term-1, false
		}
		for _, v := range e.nodes {
			if v != n && e.random.IntN(4) > 0 {
				s.Voters = append(s.Voters, stampOf(0, v).Voters...)
			}
		}
		wait := time.Duration(e.random.ExpFloat64() * float64(2*earlyTrip))
		n.inspect(e.r, func(g *Group, _ *machine) {
			_, _ = g.ProposeEarly([]byte(data), s, func(end func(bool)) {
				proofs.Go(func() { time.Sleep(wait); end(proven) })
			})
		})
	}
}
