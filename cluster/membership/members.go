package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file has etcd's changes of members. After a removal has succeeded, the member may be stopped and its
// disk erased at once:
//
//	never started, or silent ──► do all ranges keep a majority? ──► removed at once; replicas are replaced
//	serves ──► the others are healthy? ──► leaving: its replicas move away ──► it has none left: removed
//
// If the answer to a question is no, the call is refused and changes nothing.

const (
	// removalPoll is the time between two checks whether a member has left. removalLook is the time between
	// two checks of its state.
	removalPoll = 100 * time.Millisecond
	removalLook = time.Second
	// removalDoubt is how long a silent member is kept if other nodes still hear it. A reason to refuse the
	// removal must also last that long.
	removalDoubt = 3 * time.Second
	// silentMembersNamed bounds the number of members that an error names.
	silentMembersNamed = 5
)

// RemoveMember removes a node and returns when the cluster no longer needs it. If the context ends earlier,
// the node continues to leave.
func (mg *Manager) RemoveMember(ctx context.Context, id ids.NodeID) error {
	for {
		err := mg.judgeAndRemove(ctx, id)
		if status.Code(err) != codes.Aborted || !clock.Sleep(ctx, removalPoll) {
			return err
		}
	}
}

// judgeAndRemove fails with codes.Aborted if the state of a node changes between a check and its command.
func (mg *Manager) judgeAndRemove(ctx context.Context, id ids.NodeID) error {
	// A new placement leader delays letLeave. That time counts towards removalDoubt, or their sum would exceed
	// etcdctl's default timeout.
	began := time.Now()
	p, err := mg.letLeave(ctx, id)
	if err != nil {
		return err
	}
	m := StandingOf(p, id)
	if losses := replicaLosses(p); losses != nil { // etcd's response has no place for a warning
		mg.cfg.Logger.Warn("without this member, some keys will have fewer replicas: add a node to restore them",
			zap.String("member", memberName(m)), zap.Strings("prefixes", losses))
	}
	for m != nil && (m.GetLive() || m.GetSilentMs() == 0 && time.Since(began) < removalDoubt) {
		wait := removalLook
		if !m.GetLive() {
			wait = min(wait, removalDoubt-time.Since(began))
		}
		if mg.awaitGone(ctx, id, wait) {
			return nil
		}
		if ctx.Err() != nil {
			return stillLeaving(m)
		}
		if again, err := mg.cfg.Client.Plan(ctx, &pontoonpb.PlanQuery{}); err == nil {
			p = again
			m = StandingOf(p, id) // the member may have died meanwhile
		}
	}
	if m == nil {
		return nil
	}
	return mg.removeSilent(ctx, p, m)
}

// replicaLosses describes the prefixes whose replication factor drops in the preview of a removal.
func replicaLosses(p *pontoonpb.PlanReply) (losses []string) {
	now, after := p.GetFaultTolerance().GetRules(), p.GetFaultToleranceAfter().GetRules()
	for i := range min(len(now), len(after)) {
		if from, to := max(now[i].Factor, now[i].Replicas), after[i].Factor; to < from {
			losses = append(losses, fmt.Sprintf("%q: %d now, %d afterwards", now[i].Prefix, from, to))
		}
	}
	return losses
}

// letLeave makes a node leave, if it serves and its removal is allowed. It returns placement's view of the
// cluster.
func (mg *Manager) letLeave(ctx context.Context, id ids.NodeID) (*pontoonpb.PlanReply, error) {
	leaving := &pontoonpb.SetNodeState{Node: uint64(id), State: pontoonpb.NodeState_NODE_LEAVING}
	for began := time.Now(); ; {
		p, err := mg.cfg.Client.Plan(ctx, &pontoonpb.PlanQuery{Suppose: leaving})
		if err != nil {
			return nil, err
		}
		m := StandingOf(p, id)
		if m == nil {
			return nil, rpctypes.ErrGRPCMemberNotFound
		}
		if !m.GetLive() {
			return p, nil
		}
		if err = mayLeave(p, id); err == nil {
			err = nowhereToGo(p)
		}
		if err == nil {
			return p, mg.cfg.Client.ChangeNodeStates(ctx, leaving, p.Nodes)
		}
		// The reason may disappear soon: a new member may not have been heard yet, or is getting its first
		// replicas.
		if time.Since(began) > removalDoubt || !clock.Sleep(ctx, removalPoll) {
			return nil, err
		}
	}
}

// awaitGone waits for a while until a node is no longer a member.
func (mg *Manager) awaitGone(ctx context.Context, id ids.NodeID, wait time.Duration) (gone bool) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for clock.Sleep(ctx, removalPoll) {
		nodes, err := mg.cfg.Client.StaleNodes(ctx) // a removal is final
		if id == mg.cfg.Self && (mg.cfg.Removed() || rejection.Is(err, rejection.Removed)) {
			return true
		}
		if err != nil {
			return false // the caller asks again while there is time
		}
		if slices.ContainsFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == id && m.State == pontoonpb.NodeState_NODE_GONE }) {
			return true
		}
	}
	return false
}

// StandingOf returns placement's view of a member, or nil if there is no such member.
func StandingOf(p *pontoonpb.PlanReply, id ids.NodeID) *pontoonpb.NodeStanding {
	for _, m := range p.GetNodes() {
		if ids.NodeID(m.GetNode().GetId()) == id && m.GetNode().GetState() != pontoonpb.NodeState_NODE_GONE {
			return m
		}
	}
	return nil
}

// removeSilent removes a member that does not serve. Its replicas are lost with it, so no range may need them
// for its majority.
func (mg *Manager) removeSilent(ctx context.Context, p *pontoonpb.PlanReply, m *pontoonpb.NodeStanding) error {
	id := ids.NodeID(m.GetNode().GetId())
	for began := time.Now(); ; {
		ds, err := mg.cfg.Client.CurrentDirectory(ctx)
		if err != nil {
			return err
		}
		i := firstNeeding(ds, p, id)
		if i < 0 {
			removal := &pontoonpb.SetNodeState{Node: uint64(id), State: pontoonpb.NodeState_NODE_GONE}
			return mg.cfg.Client.ChangeNodeStates(ctx, removal, p.Nodes)
		}
		// The range may be exchanging voters at this moment. Then it needs majorities of both the old and the
		// new ones.
		if time.Since(began) > removalDoubt || !clock.Sleep(ctx, removalPoll) {
			return status.Errorf(codes.FailedPrecondition, "pontoon: range %d has no quorum without member %s, which is unreachable: start it, or "+
				"another member that has a replica of the range", ds[i].ID, memberName(m))
		}
	}
}

// firstNeeding returns the index of the first range that has a replica on a node and no quorum without it, or -1.
func firstNeeding(ds []*ids.Descriptor, p *pontoonpb.PlanReply, node ids.NodeID) int {
	health := inventory.HealthOf(p)
	return slices.IndexFunc(ds, func(d *ids.Descriptor) bool {
		_, has := d.On(node)
		spare, _ := balancer.Spare(d, func(o ids.NodeID) bool { return health.Works(d.ID, o) && o != node })
		return has && spare < 0
	})
}

// mayLeave refuses the removal of a serving member if too few others serve. The rule is etcd's: a majority of
// the remaining members must be there.
func mayLeave(p *pontoonpb.PlanReply, id ids.NodeID) error {
	stay, silent := 0, []string{}
	for _, m := range p.GetNodes() {
		switch r := m.GetNode(); {
		case ids.NodeID(r.GetId()) == id, r.GetState() >= pontoonpb.NodeState_NODE_LEAVING:
		// It was added but never started, or has no vote, so it does not count.
		case r.GetDiskId() == 0 && m.GetReplicas() == 0, ids.IsLearner(r.GetLabels()):
		case m.GetLive():
			stay++
		default:
			stay++
			silent = append(silent, memberName(m))
		}
	}
	switch {
	case stay == 0:
		return status.Error(codes.FailedPrecondition,
			rpctypes.ErrMemberNotEnoughStarted.Error()+": no other member can take over; add and start one first")
	case stay-len(silent) <= stay/2:
		slices.Sort(silent)
		named := strings.Join(silent[:min(len(silent), silentMembersNamed)], ", ")
		return status.Errorf(codes.FailedPrecondition,
			"%v: of the %d remaining members, %d are unreachable (%s): start them, or remove them first",
			rpctypes.ErrUnhealthy, stay, len(silent), named)
	}
	return nil
}

// nowhereToGo refuses the removal of a member if its replicas cannot move to another node.
func nowhereToGo(p *pontoonpb.PlanReply) error {
	if p.GetShortfall() != "" {
		return status.Error(codes.FailedPrecondition, "pontoon: failed to move the member's replicas: "+p.GetShortfall()+
			"; pontoon node decommission --no-wait moves what fits")
	}
	stuck := p.GetStuck()
	if len(stuck) == 0 {
		return nil
	}
	remedy := "retry when pontoon cluster status shows nothing in progress"
	if slices.ContainsFunc(p.GetNodes(), func(m *pontoonpb.NodeStanding) bool {
		return !m.GetLive() && m.GetNode().GetState() != pontoonpb.NodeState_NODE_GONE
	}) {
		remedy = "start the unreachable members, or remove them first"
	}
	return status.Errorf(codes.FailedPrecondition, "pontoon: failed to move the member's replica of range %d (%s): %s",
		stuck[0].GetRangeId(), cmp.Or(stuck[0].GetReason(), "no other node can take it"), remedy)
}

// stillLeaving is the error for a caller whose context ends before the member has left. Scripts take the words
// "not found" for the end of a removal, so they must not be in it.
func stillLeaving(m *pontoonpb.NodeStanding) error {
	return status.Errorf(codes.Unavailable, "pontoon: member %s is leaving and must not be stopped yet "+
		"(replicas still on it: %d); rerun the command to keep waiting", memberName(m), m.GetReplicas())
}

func memberName(m *pontoonpb.NodeStanding) string {
	return cmp.Or(m.GetNode().GetName(), fmt.Sprintf("%x", m.GetNode().GetId()))
}

// UpdateMember gives a member other peer URLs. The other nodes use them from now on, and the member keeps
// them when it restarts.
func (mg *Manager) UpdateMember(ctx context.Context, id ids.NodeID, peerURLs []string) error {
	for {
		nodes, err := mg.cfg.Client.CurrentNodes(ctx)
		if err != nil {
			return err
		}
		m, err := memberToMove(nodes, id, peerURLs)
		if err != nil {
			return err
		}
		if SameURLs(m.PeerURLs, peerURLs) {
			return nil
		}
		// This looks as if the member's newest process had registered with these URLs, which every release
		// understands. If a newer process registers at the same time, the change has no effect and is tried
		// again.
		m.PeerURLs = slices.Sorted(slices.Values(peerURLs))
		if m.DiskID == 0 {
			err = mg.moveUnstarted(ctx, *m)
		} else {
			err = mg.cfg.Client.RegisterNode(ctx, *m)
		}
		if err != nil {
			return err
		}
		if !clock.Sleep(ctx, removalPoll/10) {
			return ctx.Err()
		}
	}
}

// memberToMove returns the member that is to have other URLs. The errors and their order are etcd's.
func memberToMove(nodes []placement.NodeInfo, id ids.NodeID, peerURLs []string) (*placement.NodeInfo, error) {
	var m *placement.NodeInfo
	taken := false
	for i := range nodes {
		switch o := &nodes[i]; {
		case o.State == pontoonpb.NodeState_NODE_GONE:
		case o.ID == id:
			m = o
		case SharesURL(o.PeerURLs, peerURLs):
			taken = true
		}
	}
	switch {
	case m == nil:
		return nil, rpctypes.ErrGRPCMemberNotFound
	case taken:
		return nil, rpctypes.ErrGRPCPeerURLExist
	}
	return m, nil
}

// moveUnstarted changes the URLs of a member that has never started.
func (mg *Manager) moveUnstarted(ctx context.Context, m placement.NodeInfo) error {
	err := mg.cfg.Client.AddNode(ctx, m)
	if errors.Is(err, rpctypes.ErrGRPCMemberNotLearner) {
		return nil // it has started meanwhile, and the caller looks again
	}
	return err
}
