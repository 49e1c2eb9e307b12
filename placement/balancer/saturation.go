package balancer

import (
	"fmt"
	"time"
)

// A large machine is saturated long before its CPUs are: a node has one run queue and one log writer, and may
// share the machine. That shows in how long work waits. Spreading helps only if another node waits far less and
// its machine has idle CPUs, which rules out nodes that share one busy machine or disk.
const (
	queueFrom  = 2 * time.Millisecond
	syncFrom   = 10 * time.Millisecond
	waitFactor = 4
	// waitLoad is the cluster's load below which leaders are not the cause of waits.
	waitLoad = 1000
)

// waits are a node's waiting times in seconds and its DiskBusy, averaged.
type waits struct{ queue, sync, disk float64 }

// saturated returns in what way a node is saturated, or "" if it is not.
func (h *Chooser) saturated(c *Cluster, n *Node) string {
	if n.CPUs > 0 && h.used[n.ID]/n.CPUs >= saturatedFrom {
		return fmt.Sprintf("%s used %.0f%% CPU", n.title(), 100*h.used[n.ID]/n.CPUs)
	}
	own := h.waits[n.ID]
	for i := range c.Nodes {
		o := &c.Nodes[i]
		if o == n || !o.MayLead() {
			continue
		}
		other := h.waits[o.ID]
		if own.disk >= saturatedFrom && other.disk < spareBelow*own.disk {
			return "cold reads saturated the disk of " + n.title()
		}
		if h.load < waitLoad || o.MachineBusy >= saturatedFrom {
			continue
		}
		if own.queue >= queueFrom.Seconds() && other.queue < queueFrom.Seconds() && farLonger(n.QueueWait, o.QueueWait) {
			return fmt.Sprintf("ranges on %s waited %.1fms for a worker", n.title(), 1000*n.QueueWait.Seconds())
		}
		if own.sync >= syncFrom.Seconds() && other.sync < syncFrom.Seconds() && farLonger(n.SyncLatency, o.SyncLatency) {
			return fmt.Sprintf("log syncs on %s took %.0fms", n.title(), 1000*n.SyncLatency.Seconds())
		}
	}
	return ""
}

func farLonger(wait, other time.Duration) bool { return other > 0 && wait >= waitFactor*other }

// reportedUtilization returns a node's utilization according to its last report. A node whose work waits counts as
// saturated, whatever its CPUs do.
func (l *ledger) reportedUtilization(n *Node) float64 {
	if l.totalLoad < waitLoad || n.QueueWait < queueFrom && n.SyncLatency < syncFrom {
		return n.utilization()
	}
	for i := range l.nodes {
		o := l.nodes[i].Node
		queued := n.QueueWait >= queueFrom && o.QueueWait < queueFrom && farLonger(n.QueueWait, o.QueueWait)
		syncing := n.SyncLatency >= syncFrom && o.SyncLatency < syncFrom && farLonger(n.SyncLatency, o.SyncLatency)
		if (queued || syncing) && o.MayLead() && o.MachineBusy < saturatedFrom {
			return max(n.utilization(), saturatedFrom)
		}
	}
	return n.utilization()
}

// Load returns the cost of all ranges, as of the last Choose.
func (h *Chooser) Load() float64 { return h.load }

// ZoneSaturated reports whether the preferred zone has nodes that may lead, and all of them were saturated at
// the last Choose.
func (h *Chooser) ZoneSaturated(c *Cluster) (saturated bool) {
	for i := range c.Nodes {
		if n := &c.Nodes[i]; c.Settings.Prefers(n) && n.MayLead() {
			if h.saturated(c, n) == "" {
				return false
			}
			saturated = true
		}
	}
	return saturated
}
