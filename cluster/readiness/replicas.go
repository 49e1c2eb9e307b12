package readiness

import (
	"context"
	"errors"
	"maps"
	"sync"

	"github.com/pontoon-kv/pontoon/placement/agent/reconcile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Node is the local node, as the gate sees it.
type Node interface {
	// Replicas includes the replica of the placement group.
	Replicas() []reconcile.Replica
	// DiskFull reports whether the node has no space for the data that it lacks.
	DiskFull() bool
	Alive(peer ids.NodeID) bool
	// PeerReplicas asks another node for the status of its replicas of some ranges.
	PeerReplicas(ctx context.Context, peer ids.NodeID, ranges []uint64) ([]*pontoonpb.ReplicaStatus, error)
	// HandOver transfers the leadership of the node's data ranges to other nodes.
	HandOver()
}

// lag counts the node's replicas that have not caught up.
type lag struct {
	behind  int
	applied uint64 // the sum of their applied indexes, to detect progress
	blocked int    // those that are missing, have stopped, know no leader, or lack disk space
}

// replicas tracks the replicas that the node has or should have. One has caught up once it has applied what its
// leader had committed when first asked. Placement cannot tell that, because its reports may predate the restart.
type replicas struct {
	cfg   Config
	goals map[ids.RangeID]uint64
	// orphans are the ranges whose replica here is missing or knows no leader.
	orphans []ids.RangeID
}

func newReplicas(cfg Config) *replicas { return &replicas{cfg: cfg, goals: map[ids.RangeID]uint64{}} }

func (r *replicas) lag(ctx context.Context) (l lag, err error) {
	voters, err := r.listedVoters(ctx)
	if err != nil {
		return l, err
	}
	r.learnGoals(ctx)
	r.orphans = nil
	for _, own := range r.cfg.Node.Replicas() {
		id := own.Desc.ID
		// The local replica may be the predecessor of the listed voter, or may not have applied its promotion.
		desc, _ := own.Desc.On(r.cfg.Self)
		outdated := own.ID < voters[id] || own.ID == voters[id] && desc.Learner
		delete(voters, id)
		goal, known := r.goals[id]
		switch {
		case own.Stopped:
			l.blocked++
		case own.Leader == r.cfg.Self, known && own.Applied >= goal && !outdated:
		case !r.follows(own):
			r.orphans = append(r.orphans, id)
		default:
			l.behind++
			l.applied += own.Applied
		}
	}
	for id := range voters { // a snapshot of one range skips the splits that would have created these replicas
		r.orphans = append(r.orphans, id)
	}
	l.blocked += len(r.orphans)
	if r.cfg.Node.DiskFull() { // clients must be able to reach the node to delete data
		l, r.orphans = lag{blocked: l.blocked + l.behind}, nil
	}
	return l, nil
}

// listedVoters returns the voters that the range directory lists on this node.
func (r *replicas) listedVoters(ctx context.Context) (map[ids.RangeID]ids.ReplicaID, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	listing, err := r.cfg.Placement.Listing(ctx, 0)
	voters := map[ids.RangeID]ids.ReplicaID{}
	for i, voter := range listing.GetVoters() {
		if voter != 0 {
			voters[ids.RangeID(listing.Ranges[i])] = ids.ReplicaID(voter)
		}
	}
	return voters, err
}

// follows reports whether a replica has a reachable leader on another node.
func (r *replicas) follows(own reconcile.Replica) bool {
	return own.Leader != 0 && own.Leader != r.cfg.Self && r.cfg.Node.Alive(own.Leader)
}

// learnGoals asks the leaders of the replicas that have no goal yet. A goal never rises, or a replica of a busy range
// would never reach it.
func (r *replicas) learnGoals(ctx context.Context) {
	ask := map[ids.NodeID][]uint64{}
	for _, own := range r.cfg.Node.Replicas() {
		if _, known := r.goals[own.Desc.ID]; !known && r.follows(own) {
			ask[own.Leader] = append(ask[own.Leader], uint64(own.Desc.ID))
		}
	}
	commits, _ := r.askLeaders(ctx, ask) // a replica without a goal counts as behind
	maps.Copy(r.goals, commits)
}

// anyOrphanLed reports whether the range of any orphan may have a leader, which will then send it a snapshot.
func (r *replicas) anyOrphanLed(ctx context.Context) (bool, error) {
	ask := map[ids.NodeID][]uint64{}
	for _, id := range r.orphans {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		d, err := r.cfg.Placement.Range(call, id)
		cancel()
		if err != nil {
			return false, err
		}
		if d == nil {
			continue
		}
		_, listed := d.On(r.cfg.Self)
		for _, peer := range d.Replicas {
			if listed && peer.Node != r.cfg.Self && r.cfg.Node.Alive(peer.Node) {
				ask[peer.Node] = append(ask[peer.Node], uint64(id))
			}
		}
	}
	commits, err := r.askLeaders(ctx, ask)
	return len(commits) > 0 || err != nil, nil
}

// askLeaders asks nodes about ranges, and returns the commit indexes of those that they lead.
func (r *replicas) askLeaders(ctx context.Context, ask map[ids.NodeID][]uint64) (commits map[ids.RangeID]uint64, failed error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	commits = map[ids.RangeID]uint64{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for peer, ranges := range ask {
		wg.Go(func() {
			statuses, err := r.cfg.Node.PeerReplicas(ctx, peer, ranges)
			mu.Lock()
			defer mu.Unlock()
			failed = errors.Join(failed, err)
			for _, s := range statuses {
				if s.Leader == s.Node {
					commits[ids.RangeID(s.GetRange().GetId())] = s.CommitIndex
				}
			}
		})
	}
	wg.Wait()
	return commits, failed
}
