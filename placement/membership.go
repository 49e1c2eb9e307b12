package placement

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// Membership is a consistent view of the nodes in the catalog and of the placement group's replicas.
type Membership struct {
	// Index is a log index at which the view was current. Of two views that differ, the newer has the higher index.
	Index uint64
	Nodes []NodeInfo // by ID, including removed ones
	Group *ids.Descriptor
}

// Membership is a linearizable read.
func (c *Client) Membership(ctx context.Context) (Membership, error) {
	r, err := c.queryCurrent(ctx, membershipQuery())
	return decodeMembership(r), err
}

// StaleMembership returns what this node's replica has applied. Its Index is 0 if the node never had one.
func (s *Service) StaleMembership() Membership { return decodeMembership(s.query(membershipQuery())) }

func membershipQuery() *pontoonpb.BookQuery {
	return &pontoonpb.BookQuery{Nodes: true, RangeIds: []uint64{uint64(ids.PlacementRange)}}
}

func decodeMembership(r *pontoonpb.PlacementReply) Membership {
	m := Membership{Index: r.GetMembersIndex(), Group: &ids.Descriptor{}}
	for _, n := range r.GetNodes() {
		m.Nodes = append(m.Nodes, catalog.NodeFromProto(n))
	}
	if ranges := r.GetRanges(); len(ranges) > 0 {
		m.Group = wire.DescriptorFromProto(ranges[0])
	}
	return m
}

// membershipChangedLocked records that the membership may differ from this log index on.
func (s *Service) membershipChangedLocked(index uint64) {
	s.mu.membersIndex = index
	s.cfg.OnMembership()
}
