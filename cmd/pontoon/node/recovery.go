package node

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/recovery"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/bootstrap"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/removal"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

func (f *frontend) openRecovery() (err error) {
	n := f.n
	f.recovery, err = recovery.New(recovery.Config{
		Self: n.id.Node, Data: n.data, Meta: n.placementEngine, Transport: n.net, Ranges: n.ranges,
		Placement: n.placement, PlacementGroups: n.placementGroups, Client: n.client, Wall: n.wall,
		Leases: f.leases, Revoker: f.txns, Members: n.lastKnownMembers, Sighted: n.claims.Sighted, Logger: n.log,
		Obstacle:    n.registrar.recoveryObstacle,
		AuthVersion: func() uint64 { return max(n.users.Heard(), n.users.Copy().Version()) },
	})
	return err
}

// Recovery is the service that rebuilds ranges without quorum, for callers in the same process.
func (n *Node) Recovery() pontoonpb.RecoveryServer { return n.frontend.recovery }

// Recovery implements router's optional interface for this service.
func (s placementAdmin) Recovery() pontoonpb.RecoveryServer { return s.n.Recovery() }

// lastKnownMembers returns the members without asking the placement group.
func (n *Node) lastKnownMembers() (out []recovery.Member) {
	for _, m := range n.peers.known() {
		out = append(out, recovery.Member{
			ID: m.ID, Name: m.Name, Removed: m.State == pontoonpb.NodeState_NODE_GONE, Unstarted: m.DiskID == 0,
		})
	}
	if len(out) == 0 { // this process has not reached the placement group
		for _, m := range n.id.Peers {
			out = append(out, recovery.Member{ID: m.ID, Name: m.Name, Unstarted: m.DiskID == 0})
		}
	}
	return out
}

// fenced reports whether a recovery has declared a peer lost.
func (n *Node) fenced(peer ids.NodeID) bool {
	return n.frontend != nil && n.frontend.recovery.Fenced(peer)
}

// checkFenced rejects a peer that a recovery has declared lost. It is called on contact, so the peer is running.
func (n *Node) checkFenced(peer ids.NodeID) error {
	if !n.fenced(peer) {
		return nil
	}
	if n.claims.Sight(peer) {
		n.logSplit(removal.Running(peer, n.nameOf(peer)))
	}
	return rejection.Errorf(rejection.Fenced, "pontoon: node %v was declared lost "+rejection.FencedText, peer)
}

// separated reports whether a peer is excluded, or on the other side of a cluster that has split in two.
func (n *Node) separated(peer ids.NodeID) bool {
	return n.fenced(peer) || n.claims.Separated(peer) || n.peers.excluded.Has(peer)
}

// rejectSeparated returns the error for a separated peer.
func (n *Node) rejectSeparated(peer ids.NodeID) error {
	if err := n.checkFenced(peer); err != nil {
		return err
	}
	if n.peers.excluded.Has(peer) && !n.claims.Separated(peer) {
		return rejectFormer(peer, n.id.Node)
	}
	return rejection.Errorf(rejection.Split, "pontoon: the cluster has split: node %v rejects node %v as removed", peer, n.id.Node)
}

func (n *Node) logSplit(p *pontoonpb.Problem) {
	n.log.Error("nodes disagree about the cluster's membership", zap.String("detail", p.Text), zap.String("remedy", p.Remedy))
}

// claimedRemoved handles a peer's claim that this node was removed. It does not block.
func (n *Node) claimedRemoved(by ids.NodeID, claim *pontoonpb.Rejection) {
	n.claims.Add(by, claim.GetReason() == rejection.Fenced)
	if (claimChecker{n}).sameLineage(by, claim.GetLineage()) {
		n.claims.Commit(by)
	}
	if (n.client == nil || !n.client.Served()) && removal.Judge(n.claims.All(), n.placementVoters()) == removal.Removed {
		n.fail(ErrRemoved)
		return
	}
	select {
	case n.claimed <- struct{}{}:
	default:
	}
}

const (
	// quorumTimeouts is how many election timeouts a node gives its quorum to respond. That covers an election.
	quorumTimeouts = 6
	// splitName is a node-local value. It exists once the node's quorum has contradicted a peer's claim.
	splitName = "split"
)

// claimChecker decides on the claims that a node was removed.
type claimChecker struct{ n *Node }

// replicaLineage returns the lineage of the local placement replica: one more than the number of recoveries that have
// rebuilt the group, or 0 without a replica. See pontoonpb.Rejection.
func (cc claimChecker) replicaLineage() uint64 {
	if groups := cc.n.placementGroups; groups != nil {
		if g := groups.Group(ids.PlacementRange); g != nil {
			return 1 + recovery.Rebuilds(g.Descriptor())
		}
	}
	return 0
}

// withLineage adds the lineage to the local catalog's rejection of a removed node. Other errors pass unchanged.
func (cc claimChecker) withLineage(err error) error {
	if !rejection.Is(err, rejection.Removed) {
		return err
	}
	return rejection.New(&pontoonpb.Rejection{Reason: rejection.Removed, Lineage: cc.replicaLineage()}, err.Error())
}

// sameLineage reports whether a peer's catalog descends from the one that this node knows, without a recovery in
// between. Both sides of a split may have been rebuilt equally often, but neither has the other's nodes as members.
func (cc claimChecker) sameLineage(peer ids.NodeID, lineage uint64) bool {
	n := cc.n
	own := max(cc.replicaLineage(), 1+n.id.Rebuilds, 1+n.peers.rebuilds.Load())
	return lineage == own &&
		slices.ContainsFunc(n.lastKnownMembers(), func(m recovery.Member) bool { return m.ID == peer && !m.Removed })
}

// runClaims checks the claims that this node was removed against its own quorum, for as long as there are any.
func (cc claimChecker) runClaims(ctx context.Context) {
	n := cc.n
	started := time.Now()
	for {
		claims := n.claims.All()
		if len(claims) == 0 {
			select {
			case <-n.claimed:
				continue
			case <-ctx.Done():
				return
			}
		}
		if err := cc.checkClaims(ctx, claims, started); err != nil {
			n.fail(err)
			return
		}
		if !clock.Sleep(ctx, n.cfg.ElectionTimeout) {
			return
		}
	}
}

// checkClaims returns an error if the node must exit.
func (cc claimChecker) checkClaims(ctx context.Context, claims []removal.Claim, started time.Time) error {
	n := cc.n
	patience := quorumTimeouts * n.cfg.ElectionTimeout
	attempt, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	self, err := n.registrar.record(attempt)
	for err != nil && clock.Sleep(attempt, n.cfg.HeartbeatInterval) {
		self, err = n.registrar.record(attempt)
	}
	switch {
	case ctx.Err() != nil:
		return nil
	case err == nil && self.State == pontoonpb.NodeState_NODE_GONE:
		return ErrRemoved
	case err == nil:
		return cc.refute(claims)
	}
	cc.pollVoters(ctx)
	claims = n.claims.All()
	switch removal.Judge(claims, n.placementVoters()) {
	case removal.Removed:
		return ErrRemoved
	case removal.Fenced:
		return ErrFenced
	}
	_, split, err := n.data.GetNodeValue(splitName)
	for _, c := range claims {
		c.Refuted = false
		n.logSplit(c.Problem(n.id.Name, n.nameOf(c.By)))
		// A claim right after the start suggests a lost node that has returned. After a healed partition, the node
		// keeps waiting.
		returned := !n.isReady() && !split && c.Since.Sub(started) < patience
		if returned && !n.cfg.WaitWhenFenced {
			return ErrFenced
		}
	}
	return err
}

// pollVoters collects the claims of voters that are still connected to this node. They have not rejected it, because
// only a new connection is checked.
func (cc claimChecker) pollVoters(ctx context.Context) {
	n := cc.n
	ctx, cancel := context.WithTimeout(ctx, n.cfg.ElectionTimeout/2)
	defer cancel()
	for _, voter := range n.placementVoters() {
		if voter == n.id.Node || !n.net.Alive(voter) {
			continue
		}
		nodes, _ := bootstrap.CatalogNodes(ctx, n.net, voter) // a voter that does not respond makes no claim
		for _, m := range nodes {
			if ids.NodeID(m.GetId()) == n.id.Node && m.GetState() == pontoonpb.NodeState_NODE_GONE {
				n.claims.Add(voter, false)
			}
		}
	}
}

// refute raises the alarm for claims that the quorum has contradicted. Their peers are rejected from then on.
func (cc claimChecker) refute(claims []removal.Claim) error {
	n := cc.n
	for _, c := range claims {
		if c.Refuted {
			continue
		}
		c.Refuted = true
		n.claims.Refute(c.By)
		n.logSplit(c.Problem(n.id.Name, n.nameOf(c.By)))
		if err := n.data.SetNodeValue(splitName, []byte{1}); err != nil {
			return err
		}
	}
	return nil
}
