package balancer

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Every request waits for the sequencer, whose work is in no range's cost. So its node can be saturated with no more
// than its share of leaders, and leave the other nodes waiting. It is then relieved: the leader schedulers count the
// sequencer as part of what it leads.

const (
	// sequencerShares is the weight of a relieved sequencer, in shares of a node. A saturated cluster has about one busy
	// range per node, so with a single share the transfer of that range would not improve the balance.
	sequencerShares = 2
	// reliefPeersMin is how many other nodes must be able to lead. Two would each get half as much work again.
	reliefPeersMin = 3
)

// relief remembers for how long the load has called for relief to begin or to end.
type relief struct{ neededSince, needlessSince time.Duration }

// Relieved returns the next value of Settings.Relieved. Call it after each Choose that returns LeadersSpread.
//
// Relief ends only if the node could add all the work of an average peer to its own. Its leaders are less than that,
// so a constant load cannot both begin and end it.
func (h *Chooser) Relieved(c *Cluster) ids.NodeID {
	set := &c.Settings
	var homeCPUs, peers, peersUsed, peersCPUs float64
	for i := range c.Nodes {
		switch n := &c.Nodes[i]; {
		case n.ID == set.Home:
			homeCPUs = n.CPUs
		case n.MayLead() && n.CPUs > 0 && (!set.confined() || set.Prefers(n)):
			peers, peersUsed, peersCPUs = peers+1, peersUsed+h.used[n.ID], peersCPUs+n.CPUs
		}
	}
	needed, needless := false, true
	if homeCPUs > 0 && peers >= reliefPeersMin && set.LeaderPolicy == LeadersSpread {
		busy := h.used[set.Home] / homeCPUs
		spare := peersUsed/peersCPUs < busy*min(spareBelow, peers/(peers+1))
		balanced := h.led[set.Home] <= sharesMin*h.load/(peers+1) // otherwise spreading or a split may be enough
		needed = busy >= saturatedFrom && spare && balanced
		needless = busy+peersUsed/peers/homeCPUs < saturatedFrom
	}
	if !needed {
		h.relief.neededSince = c.Now
	}
	if !needless {
		h.relief.needlessSince = c.Now
	}
	if c.Now-h.relief.neededSince >= loadOver || set.Relieved == set.Home && c.Now-h.relief.needlessSince < gatherAfter {
		return set.Home
	}
	return 0
}

// relieves reports whether a node runs the sequencer and is relieved.
func (s *Settings) relieves(n *Node) bool { return n.ID == s.Relieved && n.ID == s.Home }

// sequencerLevel returns what the sequencer adds to a node's leaderLevel.
func (l *ledger) sequencerLevel(n int32) float64 {
	if l.set.relieves(l.nodes[n].Node) {
		return sequencerShares
	}
	return 0
}

// leaderLoad returns the load by which a node's leaders are balanced.
func (l *ledger) leaderLoad(n int32) float64 {
	return l.nodes[n].ledLoad + l.sequencerLevel(n)*l.ledLoadMean
}

// whySheds returns the reason for moving a leader off a node that has an excess, such as "has more leaders than b".
func (l *ledger) whySheds(n int32, excess string) string {
	if l.set.relieves(l.nodes[n].Node) {
		excess = "needs its CPU for the sequencer"
	}
	return l.nodes[n].title() + " " + excess
}
