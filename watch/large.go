package watch

import (
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Buffers and windows hold whole revisions, but one delete or lease revocation can have any number of events, each with
// a large previous value. Such a revision takes its memory from two allowances: one for its events and pages, which all
// watchers share, and one for responses. They are separate because a response waits for memory while it holds its events. Both
// count as lists in the node's budget, which leaves the buffers of other watchers alone. A watcher whose revision does not
// fit is canceled.

const (
	// allowanceMin fits the revisions of ordinary requests, however small the budget is.
	allowanceMin = 16 << 20
	// allowanceWait is how long a watcher waits while others use an allowance.
	allowanceWait = time.Minute
)

var (
	errTooLarge      = errors.New("it needs more memory than this node allows")
	errAllowanceBusy = errors.New("other watchers hold the memory that it needs")
)

// allowance limits the memory for large revisions.
type allowance struct {
	capacity int64
	memory   *budget.Broker

	mu   sync.Mutex
	used int64
}

func newAllowance(memory *budget.Broker) *allowance {
	a := &allowance{capacity: math.MaxInt64, memory: memory}
	if limit := memory.Limit(); limit > 0 {
		a.capacity = max(limit/3, allowanceMin)
	}
	return a
}

// grow extends a reservation to at least need bytes, and to want if possible.
func (a *allowance) grow(reserved *int64, need, want int64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	available := a.capacity - a.used + *reserved
	switch {
	case need <= *reserved:
		return nil
	case need > a.capacity:
		return errTooLarge
	case need > available:
		return errAllowanceBusy
	}
	more := min(want, available) - *reserved
	*reserved += more
	a.countLocked(more)
	return nil
}

// release returns a reservation.
func (a *allowance) release(reserved *int64) {
	if *reserved > 0 {
		a.count(-*reserved)
		*reserved = 0
	}
}

// count charges bytes that are already in use. A negative number releases them.
func (a *allowance) count(n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.countLocked(n)
}

func (a *allowance) countLocked(n int64) {
	a.used += n
	a.memory.Count(budget.Lists, n)
}

// largeRevision is the memory of a revision that exceeds a window, or of a page. It is charged once, while a cache or any
// response holds it. Its methods accept nil.
type largeRevision struct {
	from    *allowance
	bytes   int64
	holders atomic.Int32
}

func (r *largeRevision) hold() {
	if r != nil && r.holders.Add(1) == 1 {
		r.from.count(r.bytes)
	}
}

func (r *largeRevision) release() {
	if r != nil && r.holders.Add(-1) == 0 {
		r.from.count(-r.bytes)
	}
}

// cancelTooLarge cancels a watcher that cannot get a revision. The response names the next revision as compacted, so
// that the client relists. After any other cancellation, it would resume at the same revision forever.
func (st *stream) cancelTooLarge(w *watcher, rev ids.Revision, cause error) {
	st.h.log.Warn("canceled a watcher because a revision is too large; delete fewer keys per request, or raise --memory-limit",
		zap.Int64("revision", int64(rev)), zap.Error(cause))
	st.cancelBelow(w, rev+1, fmt.Sprintf("pontoon: failed to send revision %d: %v: list the keys and watch again; to avoid this, "+
		"delete fewer keys per request, request fragments with prev_kv, or raise --memory-limit", rev, cause))
}
