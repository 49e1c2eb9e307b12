package node

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/removal"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// checkPeer judges a peer that has made contact, directly or through a relay.
func (n *Node) checkPeer(peer ids.NodeID, disk uint64) error {
	n.sight(peer)
	if n.claims.Refuted(peer) && !n.peers.Rejects(peer) {
		return splitError(peer, n.id.Node)
	}
	return n.peers.Check(peer, disk)
}

func splitError(peer, self ids.NodeID) error {
	return rejection.Errorf(rejection.Split, "pontoon: the cluster has split: node %v rejects node %v as removed", peer, self)
}

// sight raises the alarm if a peer that has made contact was declared lost.
func (n *Node) sight(peer ids.NodeID) {
	if slices.Contains(n.peers.List().Declared, peer) && n.claims.Sight(peer) {
		n.logSplit(removal.Running(peer, n.nameOf(peer)))
	}
}

// separated reports whether a peer is removed, or on the other side of a cluster that has split in two.
func (n *Node) separated(peer ids.NodeID) bool {
	return n.peers.Rejects(peer) || n.claims.Separated(peer)
}

// rejectSeparated ends a connection that is older than the separation. Its peer would otherwise consider this node
// alive, and elect no new leaders for its ranges.
func (n *Node) rejectSeparated(peer ids.NodeID) error {
	n.disconnect(peer)
	return cmp.Or(n.checkPeer(peer, n.peers.List().Node(peer).DiskID), splitError(peer, n.id.Node))
}

func (n *Node) logSplit(p *pontoonpb.Problem) {
	n.log.Error("nodes disagree about the cluster's membership", zap.String("detail", p.Text), zap.String("remedy", p.Remedy))
}

// claimedRemoved handles a peer's claim that this node was removed. It does not block.
func (n *Node) claimedRemoved(by ids.NodeID, claim *pontoonpb.Rejection) {
	n.claims.Add(by, claim.GetReason() == rejection.Fenced, n.peers.Committed(by, claim))
	if claims := n.claims.All(); !n.client.Served() && removal.Committed(claims) && removal.NoQuorum(claims, n.peers.voters()) {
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
	switch claims = n.claims.All(); {
	case removal.Committed(claims): // the other voters may have been replaced since, and never respond
		return ErrRemoved
	case removal.NoQuorum(claims, n.peers.voters()):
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
