package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/backup/undecided"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Cluster is what is needed to read all ranges consistently at one revision. Its errors are those of package ids, or
// ctx's.
type Cluster interface {
	// PutHold begins or renews a hold: from its return on, no range removes history above the returned
	// revision. Without renewals it ends after about ttl.
	PutHold(ctx context.Context, id uint64, ttl time.Duration, note string) (ids.Revision, error)
	EndHold(ctx context.Context, id uint64) error
	// Confirm makes an exchange that begins after the call. It returns the current revision and the
	// compaction floor.
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	// Locate returns the ranges of a span in key order; together they cover it.
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	// Resolved waits until everything in a range at or below a revision is final. A replica that has applied
	// the returned index of the range's log has all of it. If only locks are in the way, it may stop waiting and
	// return an *undecided.Error.
	Resolved(ctx context.Context, d *ids.Descriptor, at ids.Revision) (index uint64, err error)
	// History calls fn for all versions in (floor, to] of a span within the range, and the last version of
	// each key at or below floor, until fn returns false. They come in key order, each key's newest version
	// first, and no error comes between two of one revision. The state that is read has applied index and d's
	// generation. If its physical compaction floor is above floor, the error is a *kvevent.CompactedError.
	History(ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64,
		fn func(*kvevent.Event) bool) error
}

const (
	// holdTTL is how long history stays held after the reading node has died.
	holdTTL     = time.Minute
	holdRenewal = 15 * time.Second
	// roomCheck is how often the holder asks the nodes for their room.
	roomCheck = time.Second
	// attemptMax limits one request to the placement group. If none succeeds for awayMax, its quorum is considered
	// lost.
	attemptMax = 5 * time.Second
	awayMax    = 30 * time.Second
	// rangeAwayMax is how long a range may be unavailable before the read fails. It may be repaired meanwhile.
	rangeAwayMax = 2 * time.Minute
)

// cut is everything that happened between the compaction floor and a revision, over all ranges. What lies at
// or below the revision does not change any more, so the ranges can be read one at a time, with any
// time between them. A hold keeps the history meanwhile, unless a node runs short of room.
type cut struct {
	cluster Cluster
	log     *zap.Logger
	hold    uint64
	floor   ids.Revision // compaction floor; 0: nothing was compacted
	at      ids.Revision

	cancel context.CancelFunc
	wg     sync.WaitGroup // runs keepHold
}

// openCut begins a hold, and then asks for the revision. In the other order, a compaction of newer revisions
// could remove versions of keys that were written again meanwhile.
func (s *Service) openCut(ctx context.Context, cl Cluster, note string) (*cut, error) {
	c := &cut{cluster: cl, log: s.cfg.Logger, hold: rand.Uint64() | 1}
	err := insist(ctx, func(ctx context.Context) error {
		_, err := cl.PutHold(ctx, c.hold, holdTTL, note)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to hold history: %w", err)
	}
	renewing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c.cancel = cancel
	c.wg.Go(func() { c.keepHold(renewing, note, roomWatch{rooms: s.cfg.Rooms, marks: Marks{}}) })
	err = insist(ctx, func(ctx context.Context) (err error) {
		c.at, c.floor, err = cl.Confirm(ctx)
		return err
	})
	if err != nil {
		c.close()
		return nil, err
	}
	c.floor = max(c.floor, 0) // -1: nothing was compacted
	return c, nil
}

// keepHold renews the hold until ctx ends, or ends it if it could make writes fail. The reads go on without it, and fail
// only if a compaction overtakes them.
func (c *cut) keepHold(ctx context.Context, note string, room roomWatch) {
	for renewed := time.Now(); clock.Sleep(ctx, roomCheck); {
		if room.short(ctx) {
			c.log.Warn("a node is running out of space, so history is no longer held", zap.String("for", note))
			_ = insist(ctx, func(ctx context.Context) error { return c.cluster.EndHold(ctx, c.hold) }) // else it expires
			return
		}
		if time.Since(renewed) < holdRenewal {
			continue
		}
		once, cancel := context.WithTimeout(ctx, holdRenewal)
		if _, err := c.cluster.PutHold(once, c.hold, holdTTL, note); err != nil && ctx.Err() == nil {
			c.log.Warn("failed to renew a history hold", zap.String("for", note), zap.Error(err))
		}
		cancel()
		renewed = time.Now()
	}
}

// close releases the hold on history. If that fails, the hold expires.
func (c *cut) close() {
	c.cancel()
	c.wg.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), holdRenewal)
	defer cancel()
	if err := c.cluster.EndHold(ctx, c.hold); err != nil {
		c.log.Info("failed to release a history hold; it will expire automatically", zap.Error(err))
	}
}

// read calls fn for each version of the cut in a span, in key order, each key's newest version first. It fails if the
// cluster returns a sequence that could not be restored.
func (c *cut) read(ctx context.Context, span ids.Span, fn func(*kvevent.Event) error) error {
	checker := order.Checker{Span: span, To: c.at}
	return c.readSpan(ctx, span, func(ev *kvevent.Event) error {
		if err := checker.Add(ev); err != nil {
			return fmt.Errorf("pontoon: failed to read a consistent history (%w): try again, or use another node", err)
		}
		return fn(ev)
	})
}

// readSpan is read without that check.
//
// It tracks its progress by key, never by range, because ranges may split, merge and move meanwhile. After an error, it
// looks up the ranges of the remaining keys again.
func (c *cut) readSpan(ctx context.Context, span ids.Span, fn func(*kvevent.Event) error) error {
	at, moved := position{start: span.Start}, time.Now()
	for attempt := 0; bytes.Compare(at.start, span.End) < 0; {
		before := at
		ds, err := c.cluster.Locate(ctx, ids.Span{Start: at.start, End: span.End})
		for i := 0; i < len(ds) && err == nil; i++ {
			err = c.readRange(ctx, ds[i], span, &at, fn)
		}
		if err == nil {
			continue
		}
		if !again(err) || ctx.Err() != nil {
			return err
		}
		if !at.equal(&before) {
			attempt, moved = 0, time.Now()
		}
		if time.Since(moved) > rangeAwayMax {
			return noMajority("the range of key "+ids.KeyString(at.start), err)
		}
		if attempt++; attempt%10 == 0 {
			c.log.Info(
				"snapshot is waiting for a range",
				zap.String("key", ids.KeyString(at.start)),
				zap.Error(err),
			)
		}
		if !clock.Sleep(ctx, backoff.Delay(attempt)) {
			return err
		}
	}
	return nil
}

// position is how far a cut was read: all keys before start, and the versions of start at or above the revision below.
// If below is 0, no version of start was read.
type position struct {
	start []byte
	below ids.Revision
}

func (p *position) equal(q *position) bool {
	return bytes.Equal(p.start, q.start) && p.below == q.below
}

// readRange reads from a position to the end of a range or of the span. A log index is valid only in one range, so each
// range is asked for its own.
func (c *cut) readRange(
	ctx context.Context, d *ids.Descriptor, span ids.Span, at *position, fn func(*kvevent.Event) error,
) error {
	end := d.Span.Intersect(span).End
	index, err := c.resolved(ctx, d, ids.Span{Start: at.start, End: end})
	if err != nil {
		return err
	}
	read := func(span ids.Span, to ids.Revision) error {
		var failed error
		// No version has revision 1, which is that of an empty store. So the first compaction may go up to
		// it, even if there was none when the hold began.
		floor := max(c.floor, 1)
		err := c.cluster.History(ctx, d, span, floor, to, index, func(ev *kvevent.Event) bool {
			if failed = fn(ev); failed != nil {
				return false
			}
			*at = position{start: ev.Key, below: ev.Rev}
			if ev.Rev <= c.floor {
				*at = position{start: ids.Next(ev.Key)} // older versions of this key are compacted
			}
			return true
		})
		if failed != nil {
			return &sinkError{failed}
		}
		return err
	}
	if at.below > 0 {
		next := ids.Next(at.start)
		if err := read(ids.Span{Start: at.start, End: next}, at.below-1); err != nil {
			return err
		}
		*at = position{start: next}
	}
	if rest := (ids.Span{Start: at.start, End: end}); !rest.Empty() {
		if err := read(rest, c.at); err != nil {
			return err
		}
		*at = position{start: end}
	}
	return nil
}

// resolved is Cluster.Resolved for a part of a range. It does not wait for the locks of other keys.
func (c *cut) resolved(ctx context.Context, d *ids.Descriptor, span ids.Span) (uint64, error) {
	for {
		index, err := c.cluster.Resolved(ctx, d, c.at)
		locked, ok := errors.AsType[*undecided.Error](err)
		if !ok {
			return index, err
		}
		if !locked.Span.Overlaps(span) {
			return locked.Index, nil
		}
	}
}

// sinkError is an error of the reader of a cut, not of the cluster.
type sinkError struct{ error }

func (e *sinkError) Unwrap() error { return e.error }

// again reports whether an error is worth a retry: the range has changed, or has no leader at the moment.
func again(err error) bool {
	var own *sinkError
	return !errors.As(err, &own) && (ids.Retryable(err) || errors.Is(err, context.DeadlineExceeded))
}

// insist retries a request to the placement group after temporary errors, for up to awayMax.
func insist(ctx context.Context, f func(ctx context.Context) error) error {
	for began, attempt := time.Now(), 0; ; attempt++ {
		once, cancel := context.WithTimeout(ctx, attemptMax)
		err := f(once)
		cancel()
		switch {
		case err == nil || !again(err) || ctx.Err() != nil:
			return err
		case time.Since(began) > awayMax:
			return noMajority("the placement group", err)
		}
		clock.Sleep(ctx, backoff.Delay(attempt))
	}
}

// reasonNoQuorum is in the errdetails.ErrorInfo of a snapshot that failed because quorum is lost.
const reasonNoQuorum = "NO_QUORUM"

// noMajority explains why nothing can be read.
func noMajority(what string, err error) error {
	s := status.Newf(codes.Unavailable, "pontoon: %s is unavailable (%v): a quorum is required; if quorum "+
		"is permanently lost, stop the surviving nodes and run pontoon salvage", what, err)
	if typed, err := s.WithDetails(&errdetails.ErrorInfo{Reason: reasonNoQuorum}); err == nil {
		s = typed
	}
	return s.Err()
}

// NoQuorum reports whether a snapshot failed because quorum is lost. The error may come from another node.
func NoQuorum(err error) bool {
	return slices.ContainsFunc(status.Convert(err).Details(), func(d any) bool {
		info, ok := d.(*errdetails.ErrorInfo)
		return ok && info.GetReason() == reasonNoQuorum
	})
}

// backoff spaces the requests to the sequencer, or to a range without a leader.
var backoff = retry.Backoff{Min: 10 * time.Millisecond, Max: time.Second}
