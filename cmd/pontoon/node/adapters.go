package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/heatlog"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
)

// sender adapts the transport to router.Sender.
type sender struct{ t transport.Transport }

var _ router.Sender = sender{}

var methods = map[router.CallKind]transport.Method{
	router.CallRange:   transport.MethodRange,
	router.CallConfirm: transport.MethodConfirm,
	router.CallNode:    transport.MethodNode,
	router.CallTxn:     transport.MethodTxn,
	router.CallFeed:    transport.MethodFeed,
	router.CallForward: transport.MethodForward,
	router.CallGets:    transport.MethodGets,
	router.CallSteps:   transport.MethodSteps,
}

func (s sender) Go(
	ctx context.Context, to ids.NodeID, kind router.CallKind, payload []byte, done func([]byte, error),
) {
	s.t.Go(ctx, to, methods[kind], payload, done)
}

func (s sender) NotSent(err error) bool { return errors.Is(err, transport.ErrNotSent) }

func (s sender) Alive(n ids.NodeID) bool { return s.t.Alive(n) }

// directory adapts the placement client to the range directory that packages router and api use.
type directory struct{ *placement.Client }

var _ api.Directory = directory{}

func (d directory) Descriptors(ctx context.Context) ([]*ids.Descriptor, error) {
	return d.StaleDirectory(ctx)
}

// clusterView is package api's view of the cluster as a whole.
type clusterView struct{ n *Node }

var _ api.Cluster = clusterView{}

func (c clusterView) Members(ctx context.Context, linearizable bool) ([]api.Member, error) {
	l := c.n.peers.List()
	if linearizable {
		var err error
		if l, err = c.n.peers.Refresh(ctx); err != nil {
			return nil, err
		}
	}
	var out []api.Member
	for _, m := range l.Members() {
		out = append(out, member(m))
	}
	return out, nil
}

func member(m placement.NodeInfo) api.Member {
	return api.Member{
		ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs,
		Learner: ids.IsLearner(m.Labels),
	}
}

func (c clusterView) AddMember(ctx context.Context, peerURLs []string, learner bool) (api.Member, error) {
	if learner {
		m, err := c.n.members.AddLearner(ctx, peerURLs)
		return member(m), err
	}
	m, err := c.n.AddMember(ctx, "", peerURLs)
	return member(m), err
}

func (c clusterView) PromoteMember(ctx context.Context, id ids.NodeID) error {
	return c.n.PromoteMember(ctx, id)
}

func (c clusterView) MoveLeader(ctx context.Context, to ids.NodeID) error {
	return c.n.MoveLeader(ctx, to)
}

func (c clusterView) RemoveMember(ctx context.Context, id ids.NodeID) error {
	return c.n.RemoveMember(ctx, id)
}

func (c clusterView) UpdateMember(ctx context.Context, id ids.NodeID, peerURLs []string) error {
	return c.n.UpdateMember(ctx, id, peerURLs)
}

func (c clusterView) Raft() api.RaftStatus {
	client, term := c.n.client, uint64(rangegroup.InitialTerm)
	g := c.n.placementGroups.Group(ids.PlacementRange)
	if g == nil {
		return api.RaftStatus{Leader: client.Leader(), Term: client.NoteTerm(term)}
	}
	s := g.Status()
	if s.Leader != 0 { // the other nodes may never reach the term of a candidate
		term = s.Term
	}
	leader, _ := g.ReplicaNode(s.Leader)
	if leader == 0 && (s.Stopped || !slices.Contains(c.n.peers.voters(), c.n.id.Node)) {
		leader = client.Leader() // this replica will never hear from a leader again
	}
	return api.RaftStatus{Leader: leader, Term: client.NoteTerm(term), Commit: s.Commit, Applied: s.Applied}
}

func (c clusterView) Current() ids.Revision { return c.n.client.Current() }

func (c clusterView) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	return c.n.client.Confirm(ctx)
}

func (c clusterView) Compact(ctx context.Context, at ids.Revision) error {
	return c.n.client.Compact(ctx, at)
}

func (c clusterView) Alarms() []*pb.AlarmMember { return c.n.agent.Alarms() }

// store gives the Admin and Maintenance services access to the engine.
type store struct{ n *Node }

var _ api.Store = store{}

func (s store) Size() (total, inUse int64) { return s.n.data.Size() }

func (s store) SizeLimit() int64 { return s.n.agent.SizeLimit() }

// SpanBytes estimates the disk usage of a span; 0: unknown.
func (s store) SpanBytes(span ids.Span) int64 {
	bytes, _ := s.n.data.SpanBytes(span)
	return int64(bytes)
}

func (s store) RevisionAt(t time.Time) (ids.Revision, time.Time) {
	moment := s.n.frontend.pieces.keeper.MomentAt(t)
	return moment.Revision, moment.Time
}

func (s store) Compact(ctx context.Context) error { return s.n.agent.Compact(ctx) }

// peerView is the agent's view of the other nodes.
type peerView struct{ n *Node }

func (p peerView) Alive(id ids.NodeID) bool           { return p.n.net.Alive(id) }
func (p peerView) MayLead(id ids.NodeID) bool         { return p.n.peers.mayLead(id) }
func (p peerView) MissesSequencer(id ids.NodeID) bool { return gossiper(p).sequencerless(id) }
func (p peerView) CutOff() (ids.NodeID, bool)         { return gossiper(p).cutOff() }

// openHeat opens the node's history of hot keys and ranges. The services that it samples are created later.
func openHeat(n *Node) *heatlog.Log {
	return heatlog.Open(heatlog.Config{
		FS: n.cfg.disk(), DataDir: n.cfg.DataDir, Logger: n.log, Current: n.client.Current, Wall: n.wall,
		TakeLoads: func() []heat.Load { return append(n.ranges.TakeLoads(), n.frontend.hub.TakeLoad()) },
		SpareBytes: func() int64 {
			spare, _ := n.agent.SpareBytes()
			return spare
		},
	})
}

// InService implements api.Cluster.
func (c clusterView) InService(ctx context.Context) error {
	if open := auditHandover(c).unseal(ctx); !open {
		return errors.New("the node is about to be removed, and rejects audited requests")
	}
	nodes, err := c.n.client.StaleNodes(ctx)
	if err != nil {
		nodes = c.n.peers.known()
	}
	return c.n.members.InService(nodes)
}

// ReachesLeaders implements api.Cluster.
func (c clusterView) ReachesLeaders() error { return c.n.agent.ReachesLeaders() }

// Held returns the lowest revision that a backup or snapshot protects from compaction, or 0. Package api needs it for a
// physical compaction.
func (c clusterView) Held(ctx context.Context) (ids.Revision, error) {
	answer := make(chan exchange.Result, 1)
	c.n.client.Join(exchange.Join{Auth: exchange.Internal, Done: func(a exchange.Result) { answer <- a }})
	select {
	case a := <-answer:
		return a.Keep, a.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// vouches reports whether the local placement replica vouches for a sequencer's term, so that other ranges may store
// entries whose proof is incomplete. See stamp and vouch in the glossary.
func (n *Node) vouches(replica ids.ReplicaID, term uint64) bool {
	return n.placementGroups.Vouches(ids.PlacementRange, replica, term)
}

// logCheck adapts Config.OnLogWrite to multiraft. It returns nil if there is no such hook.
func (c *Config) logCheck() func(ids.RangeID, []*raftpb.Entry) {
	if c.OnLogWrite == nil {
		return nil
	}
	return func(_ ids.RangeID, entries []*raftpb.Entry) {
		for _, e := range entries {
			// Staged values are not in the entry, so zeros stand in for them.
			data := e.GetData()
			if len(data) > 0 && logentry.Kind(data[0]) == logentry.StagedSteps {
				data, _, _ = logentry.Expand(data, func(v logentry.StagedValue) []byte { return make([]byte, v.Size) })
			}
			_, writes, err := logentry.Decode(data)
			if err != nil || e.GetType() != raftpb.EntryNormal {
				continue // an entry of another kind
			}
			// Apply reports a malformed write set.
			_ = storage.DecodeWrites(writes, func(_ []byte, v *storage.Version) error {
				c.OnLogWrite(v.Value, v.Mod)
				return nil
			})
		}
	}
}
