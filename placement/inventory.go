package placement

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// This file is placement's side of replica reconciliation. It tells a node which replicas it should have, and passes
// the failures that the node reports on to the planner.

// Listing returns the replicas that the directory lists on this node, unless their digest is the given one.
func (c *Client) Listing(ctx context.Context, digest uint64) (*pontoonpb.ReplicaListing, error) {
	r, err := c.query(ctx, &pontoonpb.BookQuery{ReplicasOn: uint64(c.cfg.Node), ReplicasDigest: digest})
	l := r.GetListing()
	if n := len(l.GetRanges()); len(l.GetGenerations()) != n || len(l.GetVoters()) != n {
		return nil, errors.New("invalid replica listing: expected lists of equal length")
	}
	return l, err
}

// listReplicas serves Listing.
func listReplicas(dir *directory.Directory, node ids.NodeID, theirs inventory.Digest) *pontoonpb.ReplicaListing {
	var digest inventory.Digest
	for r := range dir.On(node) {
		digest.Add(r.Range, r.Generation)
	}
	if digest == theirs {
		return &pontoonpb.ReplicaListing{Same: true}
	}
	l := &pontoonpb.ReplicaListing{}
	for r := range dir.On(node) {
		l.Ranges = append(l.Ranges, uint64(r.Range))
		l.Generations = append(l.Generations, uint64(r.Generation))
		l.Voters = append(l.Voters, uint64(r.Voter))
	}
	return l
}

// markFailed adds the failures in the nodes' current reports to a snapshot. A report about a replica that was
// removed meanwhile says nothing about its successor.
func (s *reports) markFailed(c *balancer.Cluster) {
	type key struct{ r, replica uint64 }
	var all []*pontoonpb.FailedReplica
	s.mu.Lock()
	for _, n := range s.nodes {
		if c.Now-n.heard < silentAfter {
			all = append(all, n.report.GetFailed()...)
		}
	}
	s.mu.Unlock()
	if len(all) == 0 {
		return
	}
	failed := make(map[key]*pontoonpb.FailedReplica, len(all))
	for _, f := range all {
		failed[key{f.GetRangeId(), f.GetReplica()}] = f
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if f := failed[key{uint64(r.Desc.ID), uint64(rep.Replica)}]; f != nil {
				age := time.Duration(f.GetSinceMs()) * time.Millisecond
				r.Failed = append(r.Failed, inventory.Failure{Node: rep.Node, Stopped: f.GetStopped(), For: age, LacksBytes: f.GetLacksBytes()})
			}
		}
		r.CaughtUp = slices.DeleteFunc(r.CaughtUp, r.Failed.On) // the leader of an idle range does not notice
	}
}
