package store

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
)

// stallTimeout is how long a location may make no progress. It limits silence rather than duration, so that
// large objects get through slow links.
const stallTimeout = 30 * time.Second

func stalledFor(d time.Duration) error { return fmt.Errorf("%w for %v", ErrStalled, d) }

const (
	// hungMax is the number of hung system calls at which a directory rejects new operations. Each pins a
	// thread.
	hungMax = 8
	// cancelGrace is how long a cancelled operation waits for its system call, so that a healthy file system
	// is left clean.
	cancelGrace = time.Second
)

// syscalls runs the system calls of a directory. On a dead network mount they block and cannot be cancelled,
// so they run on goroutines that the caller can abandon.
type syscalls struct {
	root    string
	timeout time.Duration
	hung    atomic.Int32
}

// admit returns an error if no new operation may begin.
func (s *syscalls) admit(ctx context.Context) error {
	if n := s.hung.Load(); n >= hungMax {
		return fmt.Errorf("%s: %w: %d earlier calls still hang; check the mount", s.root, ErrStalled, n)
	}
	return ctx.Err()
}

// do runs f. If it abandons f, the caller must not touch what f uses any more: release, which may be nil,
// then runs when f returns.
func (s *syscalls) do(ctx context.Context, f func() error, release func()) (abandoned bool, err error) {
	done, left := make(chan error), make(chan struct{})
	go func() {
		select {
		case done <- tasks.Protect(f):
		case <-left:
			if release != nil {
				release()
			}
			s.hung.Add(-1)
		}
	}()
	timer := time.NewTimer(s.timeout)
	defer timer.Stop()
	for cancelled := ctx.Done(); ; {
		select {
		case err := <-done:
			return false, err
		case <-cancelled:
			cancelled = nil
			timer.Reset(min(cancelGrace, s.timeout))
		case <-timer.C:
			s.hung.Add(1)
			close(left)
			if err := ctx.Err(); err != nil {
				return true, err
			}
			return true, fmt.Errorf("%s: %w; check the mount", s.root, stalledFor(s.timeout))
		}
	}
}

// stallsMax is how often an operation on a bucket may stall before it fails. Other errors are cheap to
// retry, and are retried more often.
const stallsMax = 2

// operation is a call of a bucket's method, which may send many requests.
type operation struct {
	cancel context.CancelCauseFunc
	stalls atomic.Int32 // in a row
}

type operationKey struct{}

// beginOperation returns a context that stallTransport cancels after stallsMax stalled requests in a row.
func beginOperation(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	return context.WithValue(ctx, operationKey{}, &operation{cancel: cancel}), func() { cancel(nil) }
}

// stallTransport cancels a request when no bytes move in either direction.
type stallTransport struct {
	next    http.RoundTripper
	timeout time.Duration
}

// RoundTrip implements http.RoundTripper.
func (t stallTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	op, _ := req.Context().Value(operationKey{}).(*operation)
	ctx, cancel := context.WithCancelCause(req.Context())
	stalled := stalledFor(t.timeout)
	timer := time.AfterFunc(t.timeout, func() { cancel(stalled) })
	defer timer.Stop()
	req = req.WithContext(ctx)
	if req.Body != nil && req.Body != http.NoBody {
		req.Body = requestBody{req.Body, func() { timer.Reset(t.timeout) }}
	}
	resp, err := t.next.RoundTrip(req)
	if err != nil {
		if context.Cause(ctx) == stalled {
			if err = stalled; op != nil && op.stalls.Add(1) >= stallsMax {
				op.cancel(stalled)
			}
		}
		cancel(nil)
		return nil, err
	}
	if op != nil {
		op.stalls.Store(0)
	}
	resp.Body = &responseBody{ReadCloser: resp.Body, ctx: ctx, cancel: cancel, timeout: t.timeout}
	return resp, nil
}

// requestBody reports each read: the transport reads on only after it has sent the previous bytes.
type requestBody struct {
	io.ReadCloser
	progress func()
}

func (b requestBody) Read(p []byte) (int, error) {
	b.progress()
	return b.ReadCloser.Read(p)
}

// responseBody limits each read. The time between reads is the caller's, and does not count.
type responseBody struct {
	io.ReadCloser
	ctx     context.Context
	cancel  context.CancelCauseFunc
	timeout time.Duration
}

func (b *responseBody) Read(p []byte) (int, error) {
	timer := time.AfterFunc(b.timeout, func() { b.cancel(stalledFor(b.timeout)) })
	n, err := b.ReadCloser.Read(p)
	timer.Stop()
	if err != nil && err != io.EOF && b.ctx.Err() != nil {
		err = context.Cause(b.ctx)
	}
	return n, err
}

func (b *responseBody) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
}
