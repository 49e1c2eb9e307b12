package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Held returns the least revision that a backup or snapshot holds; 0: none does. The router asks for it
// during a physical compaction.
func (c clusterView) Held(ctx context.Context) (ids.Revision, error) {
	answer := make(chan placement.Answer, 1)
	c.n.client.Join(placement.Join{Auth: sequencer.Internal, Done: func(a placement.Answer) { answer <- a }})
	select {
	case a := <-answer:
		return a.Keep, a.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}
