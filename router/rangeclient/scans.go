package rangeclient

import (
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"
)

// scanSlots limits the scans that compete for this node's CPUs. Go's scheduler has no priorities, so hundreds of them
// would delay heartbeats until the node counts as down. Admission on the clients' nodes reacts too late for that: it
// learns the cost of a scan only from its response.
//
// The oldest request goes first. Otherwise a list would wait for the whole queue again at each of its ranges.
type scanSlots struct {
	running atomic.Int64
	mu      struct {
		sync.Mutex
		free    int
		waiting []*scanWaiter // ordered by begun
	}
}

type scanWaiter struct {
	begun   time.Time
	granted chan struct{}
}

// scanHold, times the number of running scans, is how long one keeps its slot. It then continues without, so a few long
// scans do not block short ones, and further ones start ever more slowly.
const scanHold = 50 * time.Millisecond

// run calls scan once it has a slot. It returns an error if ctx ends first. begun is when the request started.
func (s *scanSlots) run(ctx context.Context, begun time.Time, scan func()) error {
	if w := s.acquire(begun); w != nil {
		select {
		case <-w.granted:
		case <-ctx.Done():
			if !s.withdraw(w) {
				s.release()
			}
			return ctx.Err()
		}
	}
	overdue := time.AfterFunc(scanHold*time.Duration(s.running.Add(1)), s.release)
	defer func() {
		if s.running.Add(-1); overdue.Stop() {
			s.release()
		}
	}()
	scan()
	return nil
}

// acquire takes a free slot and returns nil, or joins the queue.
func (s *scanSlots) acquire(begun time.Time) *scanWaiter {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.free > 0 {
		s.mu.free--
		return nil
	}
	w := &scanWaiter{begun, make(chan struct{})}
	i := sort.Search(len(s.mu.waiting), func(i int) bool { return s.mu.waiting[i].begun.After(begun) })
	s.mu.waiting = slices.Insert(s.mu.waiting, i, w)
	return w
}

// withdraw leaves the queue. It returns false if the waiter has been granted a slot.
func (s *scanSlots) withdraw(w *scanWaiter) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.mu.waiting, w)
	if i >= 0 {
		s.mu.waiting = slices.Delete(s.mu.waiting, i, i+1)
	}
	return i >= 0
}

func (s *scanSlots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.waiting) == 0 {
		s.mu.free++
		return
	}
	close(s.mu.waiting[0].granted)
	s.mu.waiting = s.mu.waiting[1:]
}
