package node

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// AddLearner enters a future node that gets data, but no vote until PromoteMember.
func (n *Node) AddLearner(ctx context.Context, peerURLs []string) (placement.NodeInfo, error) {
	nodes, err := n.currentNodes(ctx)
	if err != nil {
		return placement.NodeInfo{}, err
	}
	learners := uint(0)
	for _, m := range nodes {
		if sharesURL(m.PeerURLs, peerURLs) {
			return placement.NodeInfo{}, rpctypes.ErrGRPCPeerURLExist
		}
		if ids.IsLearner(m.Labels) {
			learners++
		}
	}
	if learners >= n.cfg.MaxLearners {
		return placement.NodeInfo{}, rpctypes.ErrGRPCTooManyLearners
	}
	m := placement.NodeInfo{
		ID: ids.NodeID(randomID()), PeerURLs: slices.Sorted(slices.Values(peerURLs)),
		Labels: map[string]string{ids.LearnerLabel: "true"},
	}
	return m, n.client.AddNode(ctx, m)
}

// learnerEvery is how often learning looks at the list of nodes.
const learnerEvery = 100 * time.Millisecond

// learning remembers whether this node is a learner, because every request asks that.
type learning struct {
	until atomic.Int64 // when to look again, in Unix nanoseconds
	is    atomic.Bool
	// unconfirmed is the member whose promotion has timed out at this node, so that a retry can succeed.
	unconfirmed atomic.Uint64
}

// learns reports whether this node is a learner, as far as it knows.
func (n *Node) learns() bool {
	l := &n.front.learning
	if now := time.Now().UnixNano(); now >= l.until.Load() {
		l.until.Store(now + int64(learnerEvery))
		l.is.Store(slices.ContainsFunc(n.peers.known(), func(m placement.NodeInfo) bool {
			return m.ID == n.id.Node && ids.IsLearner(m.Labels)
		}))
	}
	return l.is.Load()
}

const (
	// catchUpWait is how long a promotion waits for a learner that is almost in sync.
	catchUpWait = 2 * time.Second
	// replyMargin is subtracted from a caller's deadline, so that the caller learns how far a promotion is.
	replyMargin = 200 * time.Millisecond
)

// PromoteMember makes a learner a voting member if it is in sync, and returns when the ranges have the voters
// that this implies. If the context ends earlier, the promotion continues, and a retry waits for the rest.
func (n *Node) PromoteMember(ctx context.Context, id ids.NodeID) error {
	nodes, err := n.currentNodes(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == id })
	if i < 0 {
		return rpctypes.ErrGRPCMemberNotFound
	}
	unconfirmed := &n.front.learning.unconfirmed
	if ids.IsLearner(nodes[i].Labels) {
		err = n.beginPromotion(ctx, nodes[i])
	} else if unconfirmed.Load() != uint64(id) {
		var p *pontoonpb.PlanReply
		if p, err = n.pending(ctx, id); err == nil && (p.GetPending() == 0 || !standingOf(p, id).GetLive()) {
			err = rpctypes.ErrGRPCMemberNotLearner
		}
	}
	if err != nil {
		return err
	}
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-replyMargin))
		defer cancel()
	}
	p, ok := n.awaitPending(ctx, id, func(p *pontoonpb.PlanReply) bool {
		m := standingOf(p, id)
		return p.GetPending() == 0 && m != nil && !ids.IsLearner(m.GetNode().GetLabels())
	})
	if !ok {
		unconfirmed.Store(uint64(id))
		return status.Errorf(codes.Unavailable, "pontoon: the promotion of member %v is in progress, so do not "+
			"stop another member yet (%d ranges pending; %s); repeat the command to wait for the rest",
			id, p.GetPending(), cmp.Or(p.GetPendingReason(), "no response from the placement leader"))
	}
	unconfirmed.CompareAndSwap(uint64(id), 0)
	return nil
}

// beginPromotion removes a learner's label if it is in sync. Placement then makes its replicas voters.
func (n *Node) beginPromotion(ctx context.Context, m placement.NodeInfo) error {
	wait, cancel := context.WithTimeout(ctx, catchUpWait)
	defer cancel()
	p, ok := n.awaitPending(wait, m.ID, func(p *pontoonpb.PlanReply) bool {
		return learnerReady(p, m.ID) || !standingOf(p, m.ID).GetLive()
	})
	if !ok || !learnerReady(p, m.ID) {
		return rpctypes.ErrGRPCLearnerNotReady
	}
	m.Labels = nil
	return n.client.AddNode(ctx, m)
}

// learnerReady reports whether a learner is up and in sync. A placement leader of an earlier release
// reports no pending ranges, but its plan shows what is left to do.
func learnerReady(p *pontoonpb.PlanReply, id ids.NodeID) bool {
	m := standingOf(p, id)
	if m == nil || !m.GetLive() || m.GetNode().GetDiskId() == 0 || p.GetPending() > 0 {
		return false
	}
	for _, steps := range [][]*pontoonpb.PlanStep{p.GetSteps(), p.GetUnderWay(), p.GetRefusals()} {
		for _, s := range steps {
			if s.GetScheduler() == balancer.Replicas && ids.NodeID(s.GetNode()) == id {
				return false
			}
		}
	}
	return true
}
