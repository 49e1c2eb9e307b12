package rangefeed

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Tile returns the ranges that cover a span.
//
// Deprecated: use Locate.
func (s *Source) Tile(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	return s.Locate(ctx, span)
}

// ResolveNode asks a node for a claim at the current revision.
//
// Deprecated: use ClaimNode.
func (s *Source) ResolveNode(
	node ids.NodeID, span ids.Span, since nodeclaim.Cursor, done func(*nodeclaim.Claim, error),
) {
	s.ClaimNode(node, nodeclaim.Request{Span: span, Since: since}, done)
}
