package node

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
)

var _ router.Overviews = placementAdmin{}

func (s placementAdmin) Overview(ctx context.Context) (*pontoonpb.OverviewResponse, error) {
	out, err := s.n.client.Overview(ctx)
	if err == nil {
		s.n.addBackupProblems(ctx, out)
	}
	return out, err
}

func (s placementAdmin) Ranges(
	ctx context.Context, r *pontoonpb.RangesRequest,
) (*pontoonpb.RangesResponse, error) {
	return s.n.client.Ranges(ctx, r)
}

func (s placementAdmin) OverviewAlone() *pontoonpb.OverviewResponse {
	return overview.Make(s.n.knownAlone(), nil)
}

func (s placementAdmin) RangesAlone(r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	return overview.Rows(s.n.knownAlone(), r)
}

// NoteSetting writes down which user has paused schedulers, and when.
func (s placementAdmin) NoteSetting(ctx context.Context, name string, value []byte, user string) error {
	if name != placement.BalanceSetting {
		return nil
	}
	set, err := placement.SettingsOf(balancer.Settings{}, value, nil)
	if err != nil {
		return nil // placement says so in its log
	}
	all, err := s.n.client.Settings(ctx)
	if err != nil {
		return err
	}
	by := overview.PausedBy{User: user, Unix: time.Now().Unix()}
	noted := overview.NotePaused(all[overview.PausedSetting], set.Paused, by)
	if noted == nil {
		return nil
	}
	return s.n.PutSetting(ctx, overview.PausedSetting, noted)
}

// knownAlone returns what this node knows of the cluster without asking another. A replica of the
// placement group knows all nodes and ranges. Without one, the node knows the ranges that it has itself.
func (n *Node) knownAlone() *overview.State {
	if s, ok := n.placement.Alone(); ok {
		return s
	}
	c := &balancer.Cluster{Now: n.cfg.Clock.Now(), Settings: n.cfg.balance()}
	s := &overview.State{Cluster: c}
	for _, m := range n.peers.known() {
		c.Nodes = append(c.Nodes, balancer.Node{
			ID: m.ID, Name: m.Name, Labels: m.Labels, State: balancer.NodeState(m.State),
			Live: m.ID == n.id.Node || n.net.Alive(m.ID), Expected: m.DiskID == 0,
		})
		s.Nodes = append(s.Nodes, overview.Node{Record: catalog.NodeToProto(m)})
	}
	for _, d := range n.ranges.Descriptors() {
		c.Ranges = append(c.Ranges, balancer.Range{Desc: d, Leader: leaderOf(n, d.ID)})
	}
	return s
}

func leaderOf(n *Node, id ids.RangeID) ids.NodeID {
	s, _ := n.ranges.Status(id)
	return s.Leader
}
