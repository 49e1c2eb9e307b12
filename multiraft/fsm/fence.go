package fsm

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// A fence records that RecoverGroup has superseded the earlier epochs of a group. Their replicas cannot affect the
// recovered group, but might form a quorum among themselves. So each node that has the fence passes it on to them.
type fence struct {
	Stamp stamp // of the recovered group
	// Epochs are the superseded ones. A recovery that this one did not know of is not among them: either may be in use.
	Epochs  []uint64
	Members []NodeID // before the recovery
}

// covers reports whether the fence, which may be nil, supersedes the replicas with a stamp.
func (f *fence) covers(s stamp) bool {
	return f != nil && f.Stamp.mayShareOrigin(s) && slices.Contains(f.Epochs, s.epoch())
}

func (n *Node) fenced(d *ids.Descriptor) bool { return n.fences.get(GroupID(d.ID)).covers(stampOf(d)) }

// applyFence stops the local replica permanently if the fence covers it. It runs exclusively.
func (n *Node) applyFence(id GroupID, f *fence) error {
	r := n.replica(id)
	if d := r.descriptor(); d == nil || !f.covers(stampOf(d)) || n.fenced(d) {
		return nil
	}
	if err := r.stop(); err != nil {
		return err
	}
	r.markFenced()
	if err := n.fences.set(id, f); err != nil {
		return err
	}
	for _, member := range r.descriptor().Replicas { // the survivor may not know or reach all of them
		n.announceFence(id, NodeID(member.Node))
	}
	return nil
}

func (r *replica) markFenced() {
	r.cancel(ErrFenced)
	r.log().Warn("replica fenced; it keeps its data", zap.Error(ErrFenced))
}

// announceFences fences a node that has just started, usually before its first election.
func (n *Node) announceFences(node NodeID) {
	for id, f := range n.fences.all {
		if slices.Contains(f.Members, node) {
			n.announceFence(id, node)
		}
	}
}

type fenceNotice struct {
	group GroupID
	node  NodeID
}

// announceFence sends a group's fence to a node in the background. If that fails, the node's next message repeats it.
func (n *Node) announceFence(id GroupID, node NodeID) {
	notice := fenceNotice{id, node}
	if _, inFlight := n.notifying.LoadOrStore(notice, nil); inFlight {
		return
	}
	n.tasks.Run(func(ctx context.Context) {
		defer n.notifying.Delete(notice)
		ctx, cancel := context.WithTimeout(ctx, n.cfg.ElectionTimeout)
		defer cancel()
		n.probeUntilReached(ctx, node, id, query{Fence: n.fences.get(id)})
	})
}

// probeUntilReached retries a probe until ctx ends, because a connection may still be backing off.
func (n *Node) probeUntilReached(ctx context.Context, node NodeID, id GroupID, q query) report {
	for {
		if p := n.probe(ctx, node, id, q); p.reached || n.ctx.Err() != nil || !clock.Sleep(ctx, n.cfg.ElectionTimeout/50) {
			return p
		}
	}
}
