package router

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A node responds before its own replicas have applied a write. So after a restart they may lack what its clients
// have seen, and the watermarks that protect serializable reads must be restored.

// connectTimeouts is the number of election timeouts that a starting node gets to connect to its peers. Until then,
// missing connections do not show that a range has lost quorum.
const connectTimeouts = 2

// savedWatermark is the least revision at which a span may be read without quorum.
type savedWatermark struct {
	Start    []byte       `json:"start"`
	End      []byte       `json:"end"`
	Revision ids.Revision `json:"revision"`
}

// SaveWatermarks encodes what clients have seen of each span, for the next process's RestoreWatermarks. Call it after
// the last response, while the replicas are still open.
func (c *Client) SaveWatermarks() []byte {
	var marks []savedWatermark
	for _, e := range c.exposed.unabsorbed() {
		marks = append(marks, savedWatermark{e.span.Start, e.span.End, e.rev})
	}
	c.cache.table.Load().Scan(func(e tableEntry) bool {
		d := e.route.desc
		rev := ids.Revision(c.cache.watermarks.of(e.route).Load())
		// The claim is lost with this process. It proves that the replica's last write is all that clients can have seen.
		if st, ok := c.ranges.Status(d.ID); ok && st.Resolved >= rev && st.Descriptor.Span.Covers(d.Span) {
			rev = min(rev, st.MaxRevision)
		}
		if rev > 0 && ids.UserSpace.Covers(d.Span) {
			marks = append(marks, savedWatermark{d.Span.Start, d.Span.End, rev})
		}
		return true
	})
	slices.SortFunc(marks, func(a, b savedWatermark) int { return bytes.Compare(a.Start, b.Start) })
	saved, _ := json.Marshal(marks) // numbers and bytes always marshal
	return saved
}

// RestoreWatermarks makes serializable reads include what earlier processes of this node have reported. It must succeed
// before clients are served. The sequencer's revision covers all of that, even after a crash. saved, the last result of
// SaveWatermarks if there is one, matters only to reads without quorum.
func (c *Client) RestoreWatermarks(ctx context.Context, saved []byte) error {
	current, floor, err := c.sequencer.Confirm(ctx)
	if err != nil {
		return err
	}
	c.NoteAnswered(int64(current))
	c.NoteCompacted(floor)
	connected := time.Now().Add(connectTimeouts * c.cfg.ElectionTimeout)
	c.seen.connectedBy.Store(&connected)
	if len(saved) == 0 {
		return nil
	}
	var marks []savedWatermark
	if err := json.Unmarshal(saved, &marks); err != nil {
		return fmt.Errorf("failed to decode the saved read watermarks: %w", err)
	}
	if n := len(marks); n > 0 {
		// Without routes, the watermarks are kept by key, and may be merged. That is only stricter.
		_, _ = c.resolver.locate(ctx, nil, ids.Span{Start: marks[0].Start, End: marks[n-1].End})
	}
	for _, m := range marks {
		c.exposed.note(min(m.Revision, current), ids.Span{Start: m.Start, End: m.End})
	}
	return nil
}
