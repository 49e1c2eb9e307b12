package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/nodechange"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// placementAdmin connects the Admin service to placement. Its own methods are those that need more than the Client.
type placementAdmin struct {
	*placement.Client
	n *Node
}

var _ api.PlacementAdmin = placementAdmin{}

func newPlacementAdmin(n *Node) placementAdmin { return placementAdmin{Client: n.client, n: n} }

func (s placementAdmin) Judge(
	ctx context.Context, queries pontoonpb.AdminServer, q *pontoonpb.PlanQuery,
) (*pontoonpb.PlanReply, error) {
	return nodechange.Judge{Cluster: queries, Connected: s.n.reaches}.Check(ctx, q)
}

func (s placementAdmin) PutSetting(ctx context.Context, name string, value []byte) error {
	if err := s.n.PutSetting(ctx, name, value); err != nil {
		return err
	}
	return s.n.frontend.confirmFence(ctx, name, value)
}

func (s placementAdmin) Merge(ctx context.Context, key []byte) (*pontoonpb.ChangeReply, error) {
	d, err := s.n.agent.Merge(ctx, key)
	if err != nil {
		return nil, err
	}
	return &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto([]*ids.Descriptor{d})}, nil
}

func (s placementAdmin) Overview(ctx context.Context) (*pontoonpb.OverviewResponse, error) {
	out, err := s.n.client.Overview(ctx)
	if err == nil {
		s.addSettings(ctx, out)
		addOwn(s, out)
	}
	return out, err
}

// peerName names a node in the report of a split cluster. The report outlasts a removed node by minutes, in which a
// replacement may take its name. The operator must not be told to stop the replacement.
func (s placementAdmin) peerName(id ids.NodeID) string {
	if s.n.peers.Rejects(id) {
		return fmt.Sprintf("the former %s (ID %v)", s.n.nameOf(id), id)
	}
	return s.n.nameOf(id)
}

func (s placementAdmin) RangesAlone(r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	return overview.Rows(s.knownAlone(), r)
}

// knownAlone returns what this node knows without contacting others: all nodes and ranges if it has a placement
// replica, and otherwise its own ranges.
func (s placementAdmin) knownAlone() *overview.State {
	n := s.n
	if state, ok := n.placement.Control().Alone(); ok {
		return state
	}
	c := &balancer.Cluster{Now: n.cfg.Clock.Now(), Settings: n.cfg.balance()}
	state := &overview.State{Cluster: c}
	for _, m := range n.peers.known() {
		founder := slices.ContainsFunc(n.id.Members, func(first bootstrap.Member) bool { return first.ID == m.ID })
		c.Nodes = append(c.Nodes, balancer.Node{
			ID: m.ID, Name: m.Name, Labels: m.Labels, State: balancer.NodeState(m.State),
			Live: n.reaches(m.ID), Expected: m.DiskID == 0 && !founder,
		})
		state.Nodes = append(state.Nodes, overview.Node{Record: catalog.NodeToProto(m)})
	}
	for _, d := range n.ranges.Descriptors() {
		c.Ranges = append(c.Ranges, balancer.Range{Desc: d, Leader: leaderOf(n, d.ID)})
	}
	return state
}

func leaderOf(n *Node, id ids.RangeID) ids.NodeID {
	s, _ := n.ranges.Status(id)
	return s.Leader
}

// DevToken is the token of the clusters of pontoon dev. They get no advice on compaction and backups.
const DevToken = "pontoon-dev"

// addSettings adds invalid settings, the state and problems of backups, and the advice on upkeep to placement's overview.
func (s placementAdmin) addSettings(ctx context.Context, out *pontoonpb.OverviewResponse) {
	settings, err := s.n.client.StaleSettings(ctx)
	if err != nil {
		out.Errors = append(out.Errors, "failed to read the state of backups: "+err.Error())
		return
	}
	overview.Add(out, overview.InvalidSettings(settings)...)
	targets, now := job.Targets(settings), s.n.wall.Now()
	overview.Add(out, job.Problems(targets, now)...)
	overview.Add(out, slices.Concat(job.Misdated(targets, now), job.StoppedProblems(settings))...)
	out.Backups = job.Overview(targets, now)
	overview.CompleteBackups(out.Backups, settings, now)
	if s.n.cfg.InitialClusterToken != DevToken {
		overview.Add(out, s.n.frontend.upkeep(now).Advice(out)...)
	}
}
