package recovery

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

const (
	poll = 2 * time.Millisecond
	// stalledAfter is how long a replica may apply nothing before it counts as corrupt.
	stalledAfter = 30 * time.Second
)

// AwaitApplied waits until a local replica has applied a log index, or has been merged into another one.
func AwaitApplied(ctx context.Context, ranges *rangegroup.Host, id ids.RangeID, index uint64) error {
	applied, moved := uint64(0), time.Now()
	for {
		s, here := ranges.Status(id)
		switch {
		case !here || s.Raft.Applied >= index:
			return nil
		case s.Raft.Applied > applied:
			applied, moved = s.Raft.Applied, time.Now()
		case time.Since(moved) > stalledAfter:
			return fmt.Errorf("range %d failed to apply log entry %d", id, applied+1)
		}
		if !clock.Sleep(ctx, poll) {
			return ctx.Err()
		}
	}
}
