// Package replicas chooses the node that reads or watches a range for a node that has no usable replica of it.
//
// The choice is the leader, unless that is in another zone and this node's zone has a follower. That keeps values and
// events off the links between zones.
//
// A follower that does much worse than its leader is suspended until it recovers (health.go).
//
// A node makes the same choice for all ranges with the same leader and replicas, so that their reads share batches.
// Different nodes prefer different followers. Safety never depends on the choice: any replica reads at a leader's claim.
package replicas

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Choice is the node that serves a range, and the probable leader that it depends on. They may be the same.
type Choice struct{ Node, Leader ids.NodeID }

// Leader returns the choice of the leader itself.
func Leader(node ids.NodeID) Choice { return Choice{node, node} }

// Follower reports whether the chosen node is not the leader.
func (c Choice) Follower() bool { return c.Node != c.Leader }

// Config configures a Chooser. Only Probe may block.
type Config struct {
	Self  ids.NodeID
	Meter *pace.Meter // knows the zones and the round trip
	// CallLimit is how long a call may stay with a follower that passes its checks.
	CallLimit time.Duration
	// Usable reports whether another node is reachable, and is neither draining nor known to be slow.
	Usable func(ids.NodeID) bool
	// Probe has a node serve a linearizable read of no keys. It must have a timeout, and return when ctx ends.
	Probe func(ctx context.Context, d *ids.Descriptor, at Choice) Result
	// OnSuspend is called when a follower is suspended because of a range.
	OnSuspend func(d *ids.Descriptor, at Choice)
	Tasks     *tasks.Group // runs at most one check for each pair of nodes
}

// Chooser chooses replicas. It is safe for concurrent use, and its methods do not block.
type Chooser struct {
	cfg Config

	mu     sync.RWMutex // guards health
	health map[Choice]*health
}

// New returns a Chooser that knows of no failures.
func New(cfg Config) *Chooser {
	return &Chooser{cfg: cfg, health: map[Choice]*health{}}
}

// Distant reports whether a node is outside this node's zone. Without zone labels, no node is.
func (c *Chooser) Distant(node ids.NodeID) bool {
	return c.cfg.Meter.Near(c.cfg.Self) && !c.cfg.Meter.Near(node)
}

// Nearest returns the choice for a range.
func (c *Chooser) Nearest(d *ids.Descriptor, leader ids.NodeID) Choice {
	if c.Distant(leader) {
		if node := c.favorite(d, leader); node != 0 {
			return Choice{node, leader}
		}
	}
	return Leader(leader)
}

// favorite returns the nearby, healthy follower that this node ranks highest, or 0. Learners and leaving replicas may
// be far behind.
func (c *Chooser) favorite(d *ids.Descriptor, leader ids.NodeID) (best ids.NodeID) {
	for _, r := range d.Replicas {
		if r.Node == leader || r.Node == c.cfg.Self || r.Learner || r.Leaving || best != 0 && c.rank(r.Node) < c.rank(best) {
			continue
		}
		if c.cfg.Meter.Near(r.Node) && c.cfg.Usable(r.Node) && !c.Suspended(Choice{r.Node, leader}) {
			best = r.Node
		}
	}
	return best
}

// rank is a rendezvous hash: each node has its own fixed order of the others.
func (c *Chooser) rank(node ids.NodeID) uint64 {
	const odd = 0x9E3779B97F4A7C15
	h := (uint64(c.cfg.Self)*odd ^ uint64(node)) * odd
	return (h ^ h>>32) * odd
}
