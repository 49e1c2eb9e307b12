package rangefeed

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Tile returns the ranges that cover a span.
//
// Deprecated: use Locate.
func (s *Source) Tile(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	return s.Locate(ctx, span)
}
