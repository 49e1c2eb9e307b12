package membership

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// AddLearner enters a future node that gets data, but no vote until PromoteMember.
func (mg *Manager) AddLearner(ctx context.Context, peerURLs []string) (placement.NodeInfo, error) {
	nodes, err := mg.currentNodes(ctx)
	if err != nil {
		return placement.NodeInfo{}, err
	}
	learners := uint(0)
	for _, m := range nodes {
		if SharesURL(m.PeerURLs, peerURLs) {
			return placement.NodeInfo{}, rpctypes.ErrGRPCPeerURLExist
		}
		if ids.IsLearner(m.Labels) {
			learners++
		}
	}
	if learners >= mg.cfg.MaxLearners {
		return placement.NodeInfo{}, rpctypes.ErrGRPCTooManyLearners
	}
	m := placement.NodeInfo{
		ID: mg.cfg.NewID(), PeerURLs: slices.Sorted(slices.Values(peerURLs)),
		Labels: map[string]string{ids.LearnerLabel: "true"},
	}
	return m, mg.cfg.Client.AddNode(ctx, m)
}

const (
	// catchUpWait is how long a promotion waits for a learner that is almost in sync. Scripts promote a learner
	// as soon as it has started, and placement may first need its report, which takes 2 s. etcdctl waits for 5 s.
	catchUpWait = 4 * time.Second
	// replyMargin is subtracted from a caller's deadline, so that the caller learns how far a promotion is.
	replyMargin = 200 * time.Millisecond
)

// PromoteMember makes a learner a voting member if it is in sync, and returns when the ranges have the voters
// that this implies. If the context ends earlier, the promotion continues, and a retry waits for the rest.
func (mg *Manager) PromoteMember(ctx context.Context, id ids.NodeID) error {
	nodes, err := mg.currentNodes(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == id })
	if i < 0 {
		return rpctypes.ErrGRPCMemberNotFound
	}
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-replyMargin))
		defer cancel()
	}
	unconfirmed := &mg.unconfirmed
	if ids.IsLearner(nodes[i].Labels) {
		err = mg.beginPromotion(ctx, nodes[i])
	} else if unconfirmed.Load() != uint64(id) {
		var p *pontoonpb.PlanReply
		if p, err = mg.pending(ctx, id); err == nil && (p.GetPending() == 0 || !StandingOf(p, id).GetLive()) {
			err = rpctypes.ErrGRPCMemberNotLearner
		}
	}
	if err != nil {
		return err
	}
	p, ok := mg.AwaitPending(ctx, id, func(p *pontoonpb.PlanReply) bool {
		m := StandingOf(p, id)
		return p.GetPending() == 0 && m != nil && !ids.IsLearner(m.GetNode().GetLabels())
	})
	if !ok {
		unconfirmed.Store(uint64(id))
		return status.Errorf(codes.Unavailable, "pontoon: the promotion of member %v is in progress, so do not stop "+
			"another member yet (%d ranges pending; %s); rerun the command to keep waiting",
			id, p.GetPending(), cmp.Or(p.GetPendingReason(), "no response from the placement leader"))
	}
	unconfirmed.CompareAndSwap(uint64(id), 0)
	return nil
}

// beginPromotion removes a learner's label if it is in sync. Placement then makes its replicas voters.
func (mg *Manager) beginPromotion(ctx context.Context, m placement.NodeInfo) error {
	wait, cancel := context.WithTimeout(ctx, catchUpWait)
	defer cancel()
	p, ok := mg.AwaitPending(wait, m.ID, func(p *pontoonpb.PlanReply) bool {
		// A learner that has started is worth waiting for: the placement leader may not be connected to it yet.
		return learnerReady(p, m.ID) || StandingOf(p, m.ID).GetNode().GetDiskId() == 0
	})
	if !ok || !learnerReady(p, m.ID) {
		return rpctypes.ErrGRPCLearnerNotReady
	}
	m.Labels = nil
	return mg.cfg.Client.AddNode(ctx, m)
}

// learnerReady reports whether a learner is up and in sync.
func learnerReady(p *pontoonpb.PlanReply, id ids.NodeID) bool {
	m := StandingOf(p, id)
	return m.GetLive() && m.GetNode().GetDiskId() != 0 && p.GetPending() == 0
}
