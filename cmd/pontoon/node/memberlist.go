package node

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// farewellTime is how long a node keeps serving after its removal, so that a command which polls through this very
	// node sees the outcome.
	farewellTime = 2 * time.Second
	// noticeTime is how long a node may take to learn of its removal.
	noticeTime = 5 * time.Second
)

// openMemberList loads the stored list. The services that the keeper calls are created later.
func openMemberList(n *Node) error {
	stored, err := n.id.LoadList(n.data)
	if err != nil {
		return err
	}
	n.peers.Keeper = memberlist.NewKeeper(memberlist.Config{
		Self: n.id.Node, Save: n.registrar.save, Changed: n.registrar.follow,
		Replica: func() placement.Membership { return n.placement.StaleMembership() },
		Quorum:  func(ctx context.Context) (placement.Membership, error) { return n.client.Membership(ctx) },
		// A starting node may learn of a removal that a fence has followed long ago.
		Alive: func(peer ids.NodeID) bool { return n.isReady() && n.net.Alive(peer) },
		// A removed node needs its peers until it has stopped.
		DrainTime: noticeTime + farewellTime + stopPeersTimeouts*n.cfg.ElectionTimeout,
	}, stored)
	return nil
}

// save stores the node's identity with a member list.
func (r *registrar) save(l *memberlist.List) error {
	id := r.stored.Load()
	if id == nil {
		return errors.New("the cluster is still being bootstrapped")
	}
	changed := *id
	changed.Removed = r.n.removed.Load()
	return changed.SaveList(r.n.data, l)
}

// follow passes a new member list to the services that depend on it.
func (r *registrar) follow(l *memberlist.List) {
	n := r.n
	n.client.SetNodes(l.Voters)
	n.pace.SetNear(membership.SameZone(l.Nodes, n.id.Node)...)
	n.members.NoteNodes(l.Nodes)
	if self := l.Node(n.id.Node); self.Incarnation == n.incarnation { // an operator may have changed the URLs
		n.address.Set(self.PeerURLs)
		select {
		case r.listChanged <- struct{}{}:
		default:
		}
	}
}

// runMemberList keeps the member list up to date, and ends the node once that has its removal.
func (r *registrar) runMemberList(ctx context.Context) {
	n := r.n
	switch err := n.peers.Run(ctx); {
	case errors.Is(err, memberlist.ErrRemoved):
		n.removed.Store(true)
		if n.isReady() {
			clock.Sleep(ctx, farewellTime)
		}
		n.fail(ErrRemoved)
	case ctx.Err() == nil:
		n.fail(err)
	}
}
