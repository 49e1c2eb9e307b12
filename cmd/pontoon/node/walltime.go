package node

import (
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func newWallClock(n *Node) *walltime.Clock {
	c := walltime.New(walltime.Config{Self: n.id.Node, Nodes: n.peers.ids, Wall: n.cfg.WallClock, Monotonic: n.cfg.Clock})
	n.problems.Watch(func() []*pontoonpb.Problem { return overview.ClockProblems(c.Read()) })
	return c
}
