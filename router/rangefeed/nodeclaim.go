package rangefeed

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// nodeClaimer is a Feeds that makes node claims.
type nodeClaimer interface {
	ClaimNode(span ids.Span, since nodeclaim.Cursor, remote bool, done func(*nodeclaim.Claim, error))
}

var _ nodeClaimer = (*rangegroup.Host)(nil)

var errNoNodeClaims = status.Error(codes.Unimplemented, "node claims are not supported")

// ResolveNode asks a node for one claim that covers all ranges that it leads in a span. done is called once and
// must not block. A node of an older release rejects the call, and the hub then uses Resolve.
func (s *Source) ResolveNode(
	node ids.NodeID, span ids.Span, since nodeclaim.Cursor, done func(*nodeclaim.Claim, error),
) {
	if node == s.self {
		s.claimNode(span, since, false, done)
		return
	}
	payload, err := proto.Marshal(&pontoonpb.FeedCall{Claim: &pontoonpb.FeedClaimRequest{
		Start: span.Start, End: span.End, Table: since.Table, Version: since.Version,
	}})
	if err != nil {
		done(nil, err)
		return
	}
	ctx, cancel := context.WithTimeout(s.tasks.Context(), s.client.CallTimeout())
	s.client.Go(ctx, node, rangeclient.CallFeed, payload, func(b []byte, err error) {
		cancel()
		var reply pontoonpb.FeedReply
		if err == nil {
			err = proto.Unmarshal(b, &reply)
		}
		if err == nil && reply.Claim == nil {
			err = errors.New("invalid response: expected a node claim")
		}
		if err != nil {
			done(nil, err)
			return
		}
		done(claimFromProto(reply.Claim), nil)
	})
}

func (s *Source) claimNode(span ids.Span, since nodeclaim.Cursor, remote bool, done func(*nodeclaim.Claim, error)) {
	if c, ok := s.feeds.(nodeClaimer); ok {
		c.ClaimNode(span, since, remote, done)
	} else {
		done(nil, errNoNodeClaims)
	}
}

// serveClaim answers another node's ResolveNode.
func (s *Source) serveClaim(req *pontoonpb.FeedClaimRequest, reply func([]byte, error)) {
	span, since := ids.Span{Start: req.Start, End: req.End}, nodeclaim.Cursor{Table: req.Table, Version: req.Version}
	s.claimNode(span, since, true, func(c *nodeclaim.Claim, err error) {
		if err != nil {
			reply(nil, err)
			return
		}
		answerFeed(&pontoonpb.FeedReply{Claim: claimToProto(c)}, nil, reply)
	})
}

func claimToProto(c *nodeclaim.Claim) *pontoonpb.FeedClaim {
	out := &pontoonpb.FeedClaim{
		Revision: int64(c.Revision), Table: c.Cursor.Table, Version: c.Cursor.Version, Since: c.Since.Version,
	}
	for _, r := range c.Changes {
		out.Changes = append(out.Changes, &pontoonpb.FeedClaimRange{
			RangeId: uint64(r.ID), Start: r.Span.Start, End: r.Span.End, State: uint32(r.State), Index: r.Index,
		})
	}
	return out
}

func claimFromProto(c *pontoonpb.FeedClaim) *nodeclaim.Claim {
	out := &nodeclaim.Claim{
		Revision: ids.Revision(c.Revision), Cursor: nodeclaim.Cursor{Table: c.Table, Version: c.Version},
	}
	if c.Since > 0 {
		out.Since = nodeclaim.Cursor{Table: c.Table, Version: c.Since}
	}
	for _, r := range c.Changes {
		out.Changes = append(out.Changes, nodeclaim.Range{
			ID: ids.RangeID(r.RangeId), Span: ids.Span{Start: r.Start, End: r.End}, State: nodeclaim.State(r.State),
			Index: r.Index,
		})
	}
	return out
}
