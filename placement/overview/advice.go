package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// kindLowFactor is the kind of the advice about the replication factor.
const kindLowFactor = "low-replication-factor"

// replicasMax is the largest replication factor that the command line accepts.
const replicasMax = 9

// Advice says if a cluster is configured to tolerate fewer failures, or to keep fewer copies of a two-node
// cluster's data, than an etcd cluster of its size. It reads only the nodes and the settings.
func Advice(c *balancer.Cluster) []*pontoonpb.Problem {
	nodes := 0
	for i := range c.Nodes {
		nodes += b2i(c.Nodes[i].Votes())
	}
	ranges, placement := c.Voters()
	tolerated, byEtcd := (min(ranges, placement)-1)/2, (nodes-1)/2
	advice := &pontoonpb.Problem{Kind: kindLowFactor, Remedy: raiseFactor(c, nodes)}
	switch {
	case tolerated < byEtcd:
		advice.Text = fmt.Sprintf("with %s the cluster tolerates %s; etcd with %d members tolerates %d",
			humanize.GroupedCount(min(ranges, placement), "replica"),
			humanize.GroupedCount(tolerated, "node failure"), nodes, byEtcd)
	case nodes == 2 && ranges == 1:
		advice.Text = "the cluster keeps one replica of its data; etcd with 2 members keeps 2"
	default:
		return nil
	}
	return []*pontoonpb.Problem{advice}
}

// raiseFactor returns the command that gives a cluster etcd's tolerance, or as much of it as possible. It is
// empty if the factor cannot be raised.
func raiseFactor(c *balancer.Cluster, nodes int) string {
	const command = "run `pontoon balance settings %s`"
	wanted := min((nodes-1)|1, replicasMax)
	if nodes == 2 {
		wanted = 2
	}
	auto := *c
	auto.Settings.Replicas, auto.Settings.FollowMembers = 0, true
	if ranges, placement := auto.Voters(); min(ranges, placement) >= wanted {
		return fmt.Sprintf(command, "replicas=auto")
	}
	if ranges, placement := c.Voters(); min(ranges, placement) >= wanted {
		return ""
	}
	settings := fmt.Sprintf("replicas=%d", wanted)
	if c.Settings.Effective().PlacementReplicas < wanted {
		settings += fmt.Sprintf(" placementReplicas=%d", wanted)
	}
	return fmt.Sprintf(command, settings)
}
