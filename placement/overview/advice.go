package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Advice says if a cluster of an earlier release tolerates fewer failures, or keeps fewer copies, than it would if
// its replication factor followed the declared members, as etcd's does. Nodes that joined to add capacity do not
// count, and a factor that an operator has chosen is not questioned. It reads only the nodes and the settings.
func Advice(c *balancer.Cluster) []*pontoonpb.Problem {
	if c.Settings.Replicas != 0 {
		return nil
	}
	members := 0
	for i := range c.Nodes {
		members += b2i(c.Nodes[i].Votes() && c.Nodes[i].Labels[ids.JoinedLabel] == "")
	}
	auto := *c
	auto.Settings.FollowMembers = true
	copies, advised := fewestVoters(c), fewestVoters(&auto)
	advice := problem.LowFactor.New("")
	switch tolerated := (copies - 1) / 2; {
	case tolerated < (advised-1)/2:
		advice.Text = fmt.Sprintf("with %s the cluster tolerates %s; etcd with %d members tolerates %d",
			humanize.GroupedCount(copies, "replica"), humanize.GroupedCount(tolerated, "node failure"),
			members, (members-1)/2)
	case copies == 1 && advised == 2:
		advice.Text = "the cluster keeps one replica of its data; etcd with 2 members keeps 2"
	default:
		return nil
	}
	return []*pontoonpb.Problem{advice}
}

// fewestVoters returns the replication factor of the ranges or of the placement group, whichever is lower.
func fewestVoters(c *balancer.Cluster) int {
	ranges, placement := c.Voters()
	return min(ranges, placement)
}
