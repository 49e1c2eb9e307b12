package bulk

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// outageMax is how long a request is retried while the cluster is unavailable. It must outlast the reservation that
	// an interrupted creation of a tenant leaves behind; see reservedPrefixTTL in package placement.
	outageMax = time.Minute
	// throttleMax is how long it is retried while a quota or an overloaded node rejects it.
	throttleMax = 10 * time.Minute
)

var backoff = retry.Backoff{Min: 50 * time.Millisecond, Max: time.Second, Jitter: retry.Shorten}

// retrier paces the attempts of one request. Its zero value is ready for use.
type retrier struct {
	attempts       int
	throttledSince time.Time
	failingSince   time.Time
}

// wait returns nil when it is time to retry a request that has failed with err. Otherwise it returns the error to report.
func (r *retrier) wait(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case isThrottled(err):
		r.failingSince = time.Time{}
		if expired(&r.throttledSince, throttleMax) {
			return fmt.Errorf("requests were throttled for %v; see pontoon quota list: %s", throttleMax, messageOf(err))
		}
	case isTransient(err):
		if expired(&r.failingSince, outageMax) {
			return err
		}
	default:
		return err
	}
	delay := backoff.Delay(r.attempts)
	r.attempts++
	if !clock.Sleep(ctx, delay) {
		return ctx.Err()
	}
	return nil
}

// expired reports whether a limit has passed since the first call with this time.
func expired(since *time.Time, limit time.Duration) bool {
	if since.IsZero() {
		*since = time.Now()
	}
	return time.Since(*since) > limit
}

// withRetries repeats a request until it succeeds, fails permanently, or has been retried for too long.
func withRetries[T any](ctx context.Context, request func() (T, error)) (T, error) {
	var r retrier
	for {
		resp, err := request()
		if err == nil {
			return resp, nil
		}
		if err := r.wait(ctx, err); err != nil {
			return resp, err
		}
	}
}

func isThrottled(err error) bool { return is(err, rpctypes.ErrGRPCRequestTooManyRequests) }

// isTransient reports whether an error may end by itself, as after a failover. A write may have taken effect.
func isTransient(err error) bool {
	switch codeOf(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return true
	}
	return false
}

// codeOf returns the gRPC code of an error. If etcd's client logs in before a request and fails, the error has no status.
func codeOf(err error) codes.Code {
	if etcds, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return etcds.Code()
	}
	if s, ok := status.FromError(err); ok {
		return s.Code()
	}
	return status.FromContextError(err).Code()
}

// is compares an error with one of etcd's, which only its message identifies.
func is(err, etcds error) bool { return err != nil && messageOf(err) == messageOf(etcds) }

func messageOf(err error) string { return status.Convert(err).Message() }
