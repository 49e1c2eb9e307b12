package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
)

const (
	// quarantineEvery is the least time between two requests to remove a quarantined replica.
	quarantineEvery = 15 * time.Second
	// handOverWithin is the time that a newly quarantined leader gets to pass the leadership on, before the first request.
	handOverWithin = 2 * time.Second
)

// runQuarantine has quarantined replicas removed, so that they are replaced. The check that finds an inconsistent one does
// so too, but it may fail or be interrupted, and it does not know of the ranges that the replica splits into.
func (n *Node) runQuarantine(ctx context.Context) {
	n.problems.Watch(func() []*pontoonpb.Problem { return damageProblems(n) })
	for rest := quarantineEvery; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(rest):
		case <-n.data.Damage.Found():
			clock.Sleep(ctx, handOverWithin)
		}
		began := time.Now()
		for _, d := range n.ranges.Quarantined() {
			if err := removeQuarantined(ctx, n, d); err != nil && ctx.Err() == nil {
				n.log.Warn("failed to remove a quarantined replica; will retry", zap.Uint64("range", uint64(d.ID)), zap.Error(err))
			}
		}
		rest = quarantineEvery + time.Since(began) // each attempt may read a whole range
	}
}

// damageProblems reports the replicas that await repair. A warning remains afterwards, because a repair takes only seconds.
func damageProblems(n *Node) []*pontoonpb.Problem {
	files := n.data.Damage.Files()
	if len(files) == 0 {
		return nil
	}
	found := []*pontoonpb.Problem{problem.TableCorrupt.New("found a corrupt block in " + strings.Join(files, ", "))}
	var ranges []ids.RangeID
	for _, d := range n.ranges.Quarantined() {
		if n.data.Damage.Affects(d.Span) {
			ranges = append(ranges, d.ID)
		}
	}
	if len(ranges) == 0 {
		return found
	}
	text := fmt.Sprintf("the replica of range %d is corrupt and serves nothing (%d in total on this node)", slices.Min(ranges), len(ranges))
	return append(found, problem.ReplicaUnreadable.New(text))
}

func removeQuarantined(ctx context.Context, n *Node, local *ids.Descriptor) error {
	// The local descriptor may stay outdated, because a replica with a corrupt block accepts no snapshot.
	d, err := findIntactVoter(ctx, n, local.ID)
	if err != nil {
		return err
	}
	own, _ := local.On(n.id.Node)
	if _, listed := d.NodeOf(own.Replica); !listed {
		return nil // the reconciler erases it
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeouts*n.cfg.ElectionTimeout)
	defer cancel()
	_, err = n.frontend.client.ChangeRange(ctx, d.Span.Start,
		&pontoonpb.ChangeReplicasRequest{Generation: uint64(d.Generation), Remove: []uint64{uint64(n.id.Node)}})
	return err
}

// findIntactVoter returns a range's descriptor once a voter has read all its data. The other replicas may have corrupt
// blocks that nobody has met yet, and the local one may then have the last copy of those keys.
func findIntactVoter(ctx context.Context, n *Node, id ids.RangeID) (*ids.Descriptor, error) {
	check, err := n.CheckRange(ctx, id)
	if err != nil {
		return nil, err
	}
	if check.Verdict == pontoonpb.RangeCheckResponse_DIFFERENT {
		return nil, errors.New("the other replicas are inconsistent; see pontoon range check")
	}
	d := wire.DescriptorFromProto(check.Range)
	if !slices.ContainsFunc(check.Replicas, func(h *pontoonpb.ReplicaHash) bool {
		r, _ := d.On(ids.NodeID(h.Node))
		return h.Error == "" && !r.Learner && !r.Leaving
	}) {
		return nil, errors.New("no reachable voter can read all data of the range; start its other nodes, or restore a backup")
	}
	return d, nil
}
