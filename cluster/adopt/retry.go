package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// patience is how long a request is retried, and how long a silent owner keeps an adoption. It covers several
	// elections.
	patience = 30 * time.Second
	// responseBytesMax bounds the memory for one response. A request that exceeds it is repeated in smaller parts.
	responseBytesMax = 64 << 20
)

var responseLimit = grpc.MaxCallRecvMsgSize(responseBytesMax)

var backoff = retry.Backoff{Min: 10 * time.Millisecond, Max: 500 * time.Millisecond}

// persist repeats an idempotent call while its error is transient.
func persist(ctx context.Context, call func() error) error { return persistWhile(ctx, transient, call) }

func persistWhile(ctx context.Context, retriable func(error) bool, call func() error) error {
	began := time.Now()
	for attempt := 0; ; attempt++ {
		err := call()
		if !retriable(err) || time.Since(began) > patience || !clock.Sleep(ctx, backoff.Delay(attempt)) {
			return err
		}
	}
}

// retryingConn retries all calls: each of the adopter's is idempotent or guarded.
type retryingConn struct {
	grpc.ClientConnInterface
	side string
}

func (c retryingConn) Invoke(ctx context.Context, method string, req, resp any, _ ...grpc.CallOption) error {
	return c.blame(persist(ctx, func() error {
		return c.ClientConnInterface.Invoke(ctx, method, req, resp, responseLimit)
	}))
}

func (c retryingConn) blame(err error) error {
	if err == nil {
		return nil
	}
	return &requestError{c.side, err}
}

// requestError names the cluster that an error came from.
type requestError struct {
	side string
	err  error
}

func (e *requestError) Error() string {
	return fmt.Sprintf("%s: %s", e.side, status.Convert(e.err).Message())
}
func (e *requestError) Unwrap() error { return e.err }

func codeOf(err error) codes.Code {
	if login, ok := errors.AsType[rpctypes.EtcdError](err); ok { // from the client's renewal of its token
		return login.Code()
	}
	return status.Code(err)
}

func transient(err error) bool {
	switch codeOf(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Aborted:
		return true
	case codes.Unknown: // etcd passes these on without a code
		return strings.Contains(err.Error(), "context deadline exceeded") || strings.Contains(err.Error(), "proposal dropped")
	}
	return errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
}

// tooLarge reports whether a smaller request might succeed.
func tooLarge(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCTooManyOps) || errors.Is(err, rpctypes.ErrGRPCRequestTooLarge) ||
		status.Code(err) == codes.ResourceExhausted && !errors.Is(err, rpctypes.ErrGRPCNoSpace)
}

func compacted(err error) bool { return errors.Is(err, rpctypes.ErrGRPCCompacted) }

// inBatches passes all items to send. It finds the server's limits by halving the batches that are too large.
func inBatches[T any](items []T, size int, send func([]T) error) error {
	for len(items) > 0 {
		size = min(size, len(items))
		switch err := send(items[:size]); {
		case err == nil:
			items = items[size:]
		case size > 1 && tooLarge(err):
			size /= 2
		default:
			return err
		}
	}
	return nil
}

// concurrently makes up to limit calls of f at once, and returns their results in the order of the items.
func concurrently[T, R any](ctx context.Context, items []T, limit int, f func(context.Context, T) (R, error)) ([]R, error) {
	results, errs := make([]R, len(items)), make([]error, min(len(items), limit))
	var wg sync.WaitGroup
	for worker := range errs {
		wg.Go(func() {
			for i := worker; i < len(items) && errs[worker] == nil; i += len(errs) {
				results[i], errs[worker] = f(ctx, items[i])
			}
		})
	}
	wg.Wait()
	return results, cmp.Or(errs...)
}
