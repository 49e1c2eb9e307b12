package placement

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// This file is placement's side of replica reconciliation. It tells a node which replicas it should have.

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
