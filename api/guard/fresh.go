package guard

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// exchanges asks which version of the users and roles is current. Callers that wait at the same time share an
// exchange with the sequencer, so clients with wrong passwords cannot overload it.
type exchanges struct {
	confirm func(context.Context) (uint64, error)
	timeout time.Duration
	work    *tasks.Group

	mu      sync.Mutex
	next    *exchange // guarded by mu: begins when the one under way ends; nil: no caller needs it
	running bool      // guarded by mu
}

// exchange has the answer to the callers that wait for it.
type exchange struct {
	done    chan struct{}
	version uint64 // set before done is closed, as is err
	err     error
}

func newExchanges(confirm func(context.Context) (uint64, error), timeout time.Duration) *exchanges {
	return &exchanges{confirm: confirm, timeout: timeout, work: tasks.New(exchangersMax)}
}

// exchangersMax bounds the goroutines. One at a time makes exchanges, and others may be about to end.
const exchangersMax = 100

// join waits for an exchange that begins after the call, and returns its version.
func (x *exchanges) join(ctx context.Context) (uint64, error) {
	x.mu.Lock()
	e := x.next
	if e == nil {
		e = &exchange{done: make(chan struct{})}
		x.next = e
	}
	if !x.running {
		x.running = x.work.Run(x.run)
	}
	running := x.running
	x.mu.Unlock()
	if !running {
		return 0, &ids.UnavailableError{Reason: "shutting down"}
	}
	select {
	case <-e.done:
		return e.version, e.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// run makes exchanges until no caller needs one.
func (x *exchanges) run(ctx context.Context) {
	for {
		x.mu.Lock()
		e := x.next
		x.next = nil
		x.running = e != nil
		x.mu.Unlock()
		if e == nil {
			return
		}
		within, cancel := context.WithTimeout(ctx, x.timeout)
		e.version, e.err = x.confirm(within)
		cancel()
		close(e.done)
	}
}

// close fails the callers that wait, and later ones.
func (x *exchanges) close() { x.work.Close() }
