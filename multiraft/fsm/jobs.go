package fsm

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// loadIfStale starts to load a new snapshot unless a job is running. It reports whether a job has the store.
func (r *replica) loadIfStale(g *multiraft.Group) (busy bool) {
	if busy = r.busy.Load(); busy || !r.stale {
		return busy
	}
	r.stale = false
	r.ready.Store(false)
	r.startJob(g, "Restore", r.load)
	return true
}

// load restores the state machine, or stops the replica.
func (r *replica) load() {
	if err := r.store.load(); err != nil && r.ctx.Err() == nil {
		r.log().Error("failed to restore a state machine", zap.Error(err))
		r.cancel(fmt.Errorf("%w: failed to restore: %w", ErrStopped, err))
	}
}

// checkpoint only saves space and time, so the replica continues if it fails.
func (r *replica) checkpoint() {
	if err := r.store.writeGeneration(r.store.machine.Snapshot); err == nil {
		r.failures = 0
	} else if r.ctx.Err() == nil {
		delay := retry.Backoff{Min: r.node.cfg.ElectionTimeout, Max: time.Minute}.Delay(r.failures)
		r.retryAt, r.failures = time.Now().Add(delay), r.failures+1
		r.log().Warn("failed to snapshot a state machine; its commands accumulate on disk until a retry succeeds",
			zap.Duration("retry-after", delay), zap.Error(err))
	}
}

// startJob lends the store to a job that calls a method of the state machine.
func (r *replica) startJob(g *multiraft.Group, method string, job func()) {
	r.busy.Store(true)
	r.job.Go(func() {
		ctx, finish := context.WithCancel(r.ctx)
		var watcher sync.WaitGroup
		watcher.Go(func() { r.watchJob(ctx, g, method) })
		job()
		finish()
		watcher.Wait()
		r.ready.Store(true)
		r.busy.Store(false)
		g.Schedule()
	})
}

// watchJob keeps the leadership away from a replica whose job takes longer than an election timeout.
func (r *replica) watchJob(ctx context.Context, g *multiraft.Group, method string) {
	timeout := r.node.cfg.ElectionTimeout
	if !clock.Sleep(ctx, timeout) {
		return
	}
	r.ready.Store(false)
	r.log().Warn("a slow state machine delays commands; this replica avoids leadership meanwhile", zap.String("method", method))
	// A transfer fails the proposals in flight. Replicas checkpoint at about the same time, so it is worthwhile only
	// if another has been ready for a while.
	for previous := r.successor(ctx, g); clock.Sleep(ctx, timeout/2); {
		next := r.successor(ctx, g)
		if previous != 0 && next != 0 && ctx.Err() == nil && g.Status().Role == multiraft.Leader {
			g.TransferLeader(next)
		}
		previous = next
	}
}

// successor returns the voter with the longest log among those that can apply commands now. It returns 0 if no voter
// can, or if this replica does not lead.
func (r *replica) successor(ctx context.Context, g *multiraft.Group) (best ids.ReplicaID) {
	if g.Status().Role != multiraft.Leader {
		return 0
	}
	var last uint64
	d := g.Descriptor()
	for _, member := range d.Replicas {
		if member.Learner || !r.node.net.Alive(member.Node) {
			continue
		}
		if p := r.node.probeMember(ctx, d, member); p.health == working && !p.Busy && p.LastIndex >= last {
			best, last = member.Replica, p.LastIndex
		}
	}
	return best
}

func (n *Node) unready(id ids.RangeID) bool {
	r := n.replica(GroupID(id))
	return r == nil || !r.ready.Load() || r.ctx.Err() != nil
}
