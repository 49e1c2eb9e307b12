package sim

import (
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// splitsOnDemand reports whether a run with small ranges scales down the automatic sizes, instead of setting a fixed one.
func (s *swarm) splitsOnDemand() bool {
	return s.on["on-demand"] || s.on["small-ranges"] && s.opt.Seed%2 == 0
}

// prepareOnDemand starts with one range on more nodes than replicas, so that the other nodes need pieces of it.
func prepareOnDemand(s *swarm) {
	s.opt.Nodes, s.opt.Splits = max(s.opt.Nodes, 4), -1
	s.use("small-ranges", "on-demand")
}

// prepareSmallNode makes the last of five nodes too small for its share of the ranges.
func prepareSmallNode(s *swarm) {
	s.opt.Nodes, s.opt.Splits, s.opt.Policy = 5, 11, node.LeadersSpread
	s.think = 100 * time.Millisecond
	s.use("small-node")
}

// prepareBusySequencer gives the cluster enough nodes to reserve one for the sequencer, and too few ranges to occupy them all.
func prepareBusySequencer(s *swarm) {
	s.opt.Nodes, s.opt.Splits, s.opt.Policy = 8, 5, ""
	s.think = 100 * time.Millisecond
	s.use("busy-sequencer")
}

func (s *swarm) setBalanceThresholds() {
	if s.on["busy-sequencer"] {
		threshold.Set("balancer.capacityMin", 1)
		threshold.Set("balancer.saturatedSeconds", 2)
	}
	if s.splitsOnDemand() {
		threshold.Set("balancer.rangeKiB", 2)
	}
	if s.on["small-node"] {
		threshold.Set("balancer.capacityMin", 1)
		threshold.Set("balancer.saturatedSeconds", 2)
		threshold.Set("balancer.hotSeconds", 6)
	}
}

// modelCPUs makes a node's CPU usage follow its replicas and leaders, while busy has a cluster.
func modelCPUs(i int, cfg *node.Config, small int, busy *atomic.Pointer[Cluster]) {
	const cpusPerReplica = 0.04
	cfg.CPUs = func() (used, cpus float64) {
		if cpus = 4; i == small {
			cpus = 0.25
		}
		if c := busy.Load(); c != nil {
			if p := c.Node(i).Process(); p != nil {
				used = cpusPerReplica * float64(len(p.Statuses())+2*leads(c, i))
			}
		}
		return min(used, cpus), cpus
	}
}

// relieveSmallNode lets the balancer move ranges off the small node and limit its share, which needs all nodes to be up.
// A storm then interrupts the moves.
func (r *swarmRun) relieveSmallNode() {
	r.busy.Store(r.c)
	defer r.busy.Store(nil)
	time.Sleep(8 * time.Second)
	r.sleepUpTo(12 * time.Second)
	r.storm()
}

// chaseSequencer saturates the sequencer's node, and ties the leaders of its ranges to it, so that the sequencer has to move.
// A storm meets the steps that lead there, the handover, or the next planner.
func (r *swarmRun) chaseSequencer() {
	r.busy.Store(r.c)
	defer r.busy.Store(nil)
	tie := preferLeadersOn(r.c.Sequencer())
	r.mustPutSetting(tie.Setting(), tie.Value())
	r.atEnd = append(r.atEnd, func() { r.mustPutSetting(tie.Setting(), nil) })
	time.Sleep(40 * time.Second) // each new leader is left in place for a while
	r.sleepUpTo(30 * time.Second)
	r.storm()
}

// growOnDemand lets data accumulate, so that a storm meets the splits and moves that spread it.
func (r *swarmRun) growOnDemand() {
	r.sleepUpTo(15 * time.Second)
	r.storm()
}
