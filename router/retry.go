package router

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Policy decides whether a request is retried after an error, and whether the backoff can be skipped.
type Policy func(err error) (retry, now bool)

// Retry calls try until it succeeds, the policy gives up, or ctx is done. It returns the last error. Puts and reads
// have their own loops, which do not allocate.
func Retry(ctx context.Context, p Policy, try func(attempt int) error) error {
	for attempt := 0; ; attempt++ {
		err := try(attempt)
		if err == nil {
			return nil
		}
		if last, ok := errors.AsType[*finalError](err); ok {
			return last.error
		}
		retry, now := p(err)
		if d := pause(attempt, now); !retry || ctx.Err() != nil || d > 0 && !clock.Sleep(ctx, d) {
			return err
		}
	}
}

// Always is the policy that retries until the context is done.
func Always(error) (retry, now bool) { return true, false }

// Final marks an error after which Retry does not try again, whatever the policy is.
func Final(err error) error { return &finalError{err} }

type finalError struct{ error }

// hopsMax is how many leader hints a request follows without a backoff.
const hopsMax = 3

// pause returns how long to wait before the next attempt. The first attempts that follow a hint do not wait.
// Others wait from 2 ms, doubling to 100 ms, with jitter.
func pause(attempt int, now bool) time.Duration {
	if now && attempt < hopsMax {
		return 0
	}
	return retry.Backoff{Min: 2 * time.Millisecond, Max: 100 * time.Millisecond, Jitter: retry.Shorten}.Delay(attempt)
}

// target is the range and the node that a request is sent to. Its methods are the retry policies of such requests.
type target struct {
	client *Client
	route  *Route // nil: the range is unknown
	node   ids.NodeID
}

// find sets the target of an attempt to the range of a key, and to its probable leader.
func (t *target) find(ctx context.Context, key []byte, attempt int) (err error) {
	if t.route, err = t.client.resolver.route(ctx, key); err != nil {
		return err
	}
	t.node = t.client.leaders.of(t.route, attempt)
	return nil
}

// ifNotSent is the policy of requests that must not be executed twice. They are sent again only if the error
// proves that the last attempt had no effect.
func (t *target) ifNotSent(err error) (retry, now bool) {
	return t.client.leaders.handleError(err, t.route, t.node)
}

// idempotent is the policy of requests that have no effect, or that may be executed twice.
func (t *target) idempotent(err error) (retry, now bool) {
	return t.client.leaders.handleReadError(err, t.route, t.node)
}
