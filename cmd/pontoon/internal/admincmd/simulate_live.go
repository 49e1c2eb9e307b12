package admincmd

import (
	"context"
	"os"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/placement/simulate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// liveScenario returns a scenario that starts from the running cluster. files has at most one file.
func liveScenario(ctx context.Context, o *cli.ConnOptions, files []string) (s *simulate.Scenario, err error) {
	var raw []byte
	for _, name := range files {
		if raw, err = os.ReadFile(name); err != nil {
			return nil, &cli.UsageError{Err: err}
		}
	}
	err = o.WithConn(ctx, func(ctx context.Context, a *cli.Conn) error {
		c, err := liveCluster(ctx, a)
		if err == nil {
			s, err = simulate.ParseFor(c, raw)
		}
		return err
	})
	return s, err
}

// liveCluster reads the nodes, ranges, settings and rules of a running cluster for a simulation.
func liveCluster(ctx context.Context, a *cli.Conn) (*balancer.Cluster, error) {
	all, err := a.SettingValues(ctx)
	if err != nil {
		return nil, err
	}
	c := &balancer.Cluster{Trends: trend.Resume(trend.ParseLimits(all[setting.Shares]))}
	c.Links = link.Findings{At: time.Now(), Links: link.Parse(all[setting.Links])}
	defaults := balancer.Settings{LeaderPolicy: balancer.LeadersAuto}
	// The cluster ignores invalid values too.
	c.Settings, _ = control.SettingsOf(defaults, all[setting.Balance], all[setting.Leaders])
	c.Settings.Rules = rule.FromSettings(all)
	c.Settings.FollowMembers = string(all[setting.Replication]) == setting.FollowMembers
	for q := (&pontoonpb.RangesRequest{Limit: 500}); ; {
		page, err := a.Ranges(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, row := range page.GetRanges() {
			d := wire.DescriptorFromProto(row.GetRange())
			c.Ranges = append(c.Ranges, balancer.Range{
				Desc: d, Kept: d.Kept, Leader: ids.NodeID(row.Leader), Bytes: row.Bytes, Writes: row.Writes, Reads: row.Reads,
			})
		}
		if c.Settings.Home, q.After = ids.NodeID(page.Leader), page.Next; q.After == "" {
			break
		}
	}
	// The nodes come last, so that they include every node with a replica.
	plan, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	c.Settings.OnDemand = plan.GetRangeLimit().GetAutomatic()
	for _, n := range plan.GetNodes() {
		r := n.GetNode()
		c.Nodes = append(c.Nodes, balancer.Node{
			ID: ids.NodeID(r.GetId()), Name: r.GetName(), Labels: r.GetLabels(), State: balancer.NodeState(r.GetState()),
			Live: n.Live, Silent: time.Duration(n.SilentMs) * time.Millisecond, Expected: r.GetDiskId() == 0 && n.Replicas == 0,
			CapacityBytes: n.CapacityBytes, FreeBytes: n.FreeBytes,
		})
	}
	return c, err
}
