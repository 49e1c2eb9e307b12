package replicas

import (
	"maps"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// loadMemory is how long a node's load is believed without a new reply. Reads then return to it, and so find out.
	loadMemory = 4 * pace.AdjustEvery
	// busierFactor is how much longer a node must linger than another to lose reads to it. When all nodes are
	// saturated, moving reads would only add work.
	busierFactor = 4
)

// load is the linger of a saturated node, which keeps growing for as long as the node lacks CPU time.
type load struct {
	linger time.Duration
	until  time.Time
}

// NoteLoad records the linger that a node has reported with a read.
func (c *Chooser) NoteLoad(node ids.NodeID, linger time.Duration) {
	if linger == 0 && c.linger(node) == 0 {
		return
	}
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.loads[node]; !known {
		maps.DeleteFunc(c.loads, func(_ ids.NodeID, l load) bool { return now.After(l.until) })
	}
	c.loads[node] = load{linger, now.Add(loadMemory)}
}

func (c *Chooser) linger(node ids.NodeID) time.Duration {
	c.mu.RLock()
	l := c.loads[node]
	c.mu.RUnlock()
	if l.linger == 0 || time.Until(l.until) < 0 {
		return 0
	}
	return l.linger
}

// ForRead is Nearest, unless that node is saturated and its alternative is much less busy. Each node has only one
// alternative, so that nodes do not all rush to the same replica.
func (c *Chooser) ForRead(d *ids.Descriptor, leader ids.NodeID) Choice {
	first := c.Nearest(d, leader)
	linger := c.linger(first.Node)
	if linger == 0 {
		return first
	}
	// A saturated follower hands reads back, because placement divides a range only when its leader is saturated. For the
	// same reason, the nodes that rank the leader highest stay with it.
	second := leader
	if !first.Follower() {
		sequencer := c.cfg.Sequencer() // every request needs its CPU
		second = c.favorite(d, leader, func(n ids.NodeID) bool { return n != sequencer && c.rank(n) > c.rank(leader) })
	}
	if second == 0 || busierFactor*c.linger(second) >= linger {
		return first
	}
	return Choice{second, leader}
}
