package balancer

import (
	"fmt"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// With the policy LeadersAuto, leaders are gathered while the sequencer's node carries the load easily, and
// spread while it does not:
//
//	                    the sequencer's node is saturated
//	gathered ──────────────────────────────────────────────────────────► spread
//	    ▲                                                                   │
//	    └── no node has used more than gatherBelow of CPUs, for a lull ─────┘
//
// A range has three replicas. So the node gets at most three times its work back when leaders are gathered,
// and a constant load cannot do both. A node can also be saturated with idle CPUs (saturation.go). So the
// load must have halved, too, before leaders are gathered.
const (
	gatherBelow = 0.2
	// loadOver is the time over which the use of CPUs is averaged. A node that suddenly uses all of them
	// counts as busy after 1.2 times of it.
	loadOver = 10 * time.Second
	// Automatic moves are spread over time. A plan has leadersAtOnce of them, or a hundredth of all ranges if
	// that is more.
	leadersAtOnce = 16
)

// Chooser chooses between gathered and spread leaders for the policy LeadersAuto. It remembers the load of
// the last minutes. A new one, after a change of the placement leader, waits until it knows that itself.
type Chooser struct {
	at    time.Duration
	used  map[ids.NodeID]float64 // CPUs, averaged
	waits map[ids.NodeID]waits
	load  float64                // of all ranges
	led   map[ids.NodeID]float64 // the same, by leader
	calm  time.Duration          // since when no node has used more than gatherBelow
	// pressed is since when CPUs have been saturated in a way that a reservation of the sequencer's node could relieve.
	pressed time.Duration
}

// Choose returns where leaders belong from now on. If that changes, why is the reason. The settings of the
// cluster say where they belong at present.
func (h *Chooser) Choose(c *Cluster) (_ LeaderPolicy, why string) {
	h.average(c)
	present := c.Settings.LeaderPolicy
	var home *Node
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.ID == c.Settings.Home && n.CPUs > 0 {
			home = n
		}
	}
	if home == nil || c.Settings.Paused[Leaders] {
		h.calm, h.pressed = c.Now, c.Now
		return present, ""
	}
	if !h.lacksCPUs(c, home) {
		h.pressed = c.Now
	}
	most, others := 0.0, 0
	for i := range c.Nodes {
		n := &c.Nodes[i]
		if !n.Live || n.CPUs == 0 {
			continue
		}
		most = max(most, h.used[n.ID]/home.CPUs, h.waits[n.ID].disk) // it may have to do this work, too
		if n != home && n.State == Up {
			others++
		}
	}
	if most > gatherBelow || c.Settings.SpreadLoad >= waitLoad && h.load > c.Settings.SpreadLoad/2 {
		h.calm = c.Now
	}
	why = h.saturated(c, home)
	for i := range c.Nodes {
		// Most of the load may be in ranges that the sequencer's node lacks. It would be as saturated if it got them.
		if n := &c.Nodes[i]; why == "" && n.Live && h.led[n.ID] > h.load/2 && h.load >= float64(capacityMin.Get())*n.CPUs {
			why = h.saturated(c, n)
		}
	}
	switch {
	case present == LeadersGathered && why != "" && others > 0:
		return LeadersSpread, why
	case present == LeadersSpread && c.Now-h.calm >= c.Settings.lull():
		return LeadersGathered, fmt.Sprintf("for %.0f minutes no node needed %.0f%% of the CPU capacity of %s",
			c.Settings.lull().Minutes(), 100*gatherBelow, home.title())
	}
	return present, ""
}

// Reserves reports whether the sequencer's node should be reserved, given that the last Choose has spread the leaders. A
// reservation ends only when they are gathered, because the node is no longer saturated once it has worked.
func (h *Chooser) Reserves(c *Cluster) bool {
	if c.Settings.Reserved {
		return true
	}
	return c.Now-h.pressed >= seconds(saturatedSeconds) && c.sequencerBurden() > 0
}

// lacksCPUs reports whether the CPUs of the sequencer's node are saturated, or those of most nodes. Other bottlenecks do not
// count, because the sequencer does not add to them.
func (h *Chooser) lacksCPUs(c *Cluster, home *Node) bool {
	saturated := func(n *Node) bool { return n.CPUs > 0 && h.used[n.ID]/n.CPUs >= saturatedFrom }
	nodes, busy := 0, 0
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.MayLead() {
			nodes++
			busy += b2i(saturated(n))
		}
	}
	return saturated(home) || 2*busy > nodes
}

// average updates the averages with the last reports.
func (h *Chooser) average(c *Cluster) {
	if h.used == nil {
		h.used, h.at, h.calm = map[ids.NodeID]float64{}, c.Now, c.Now
		h.waits, h.pressed = map[ids.NodeID]waits{}, c.Now
	}
	part := 1 - math.Exp(-(c.Now-h.at).Seconds()/loadOver.Seconds())
	h.at = c.Now
	for i := range c.Nodes {
		n := &c.Nodes[i]
		h.used[n.ID] += part * (n.UsedCPUs - h.used[n.ID])
		// One long stall must not look like ten seconds of saturation.
		w := h.waits[n.ID]
		w.queue += part * (min(n.QueueWait, 2*queueFrom).Seconds() - w.queue)
		w.sync += part * (min(n.SyncLatency, 2*syncFrom).Seconds() - w.sync)
		w.disk += part * (n.DiskBusy - w.disk)
		h.waits[n.ID] = w
	}
	h.load, h.led = 0, map[ids.NodeID]float64{}
	for i := range c.Ranges {
		h.load += c.Ranges[i].load()
		h.led[c.Ranges[i].Leader] += c.Ranges[i].load()
	}
}
