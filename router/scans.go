package router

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
		holds   []time.Time   // when each running scan with a slot becomes overdue
		// overdue is set only when a scan waits. Most scans count one small range, which costs about as much as a timer.
		overdue *time.Timer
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
			s.withdraw(w)
			return ctx.Err()
		}
	}
	until := s.start()
	defer s.finish(until)
	scan()
	return nil
}

// start records a scan that has a slot, and returns when it becomes overdue.
func (s *scanSlots) start() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	until := time.Now().Add(scanHold * time.Duration(s.running.Add(1)))
	s.mu.holds = append(s.mu.holds, until)
	s.reclaimLocked()
	return until
}

// finish releases a scan's slot, unless it was reclaimed. Equal holds are interchangeable, as they are reclaimed together.
func (s *scanSlots) finish(until time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running.Add(-1)
	if i := slices.IndexFunc(s.mu.holds, until.Equal); i >= 0 {
		s.mu.holds = slices.Delete(s.mu.holds, i, i+1)
		s.releaseLocked()
	}
}

func (s *scanSlots) reclaim() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reclaimLocked()
}

// reclaimLocked passes the slots of overdue scans to waiters, and sets the timer if any waiters remain.
func (s *scanSlots) reclaimLocked() {
	if len(s.mu.waiting) == 0 {
		return
	}
	now, held := time.Now(), len(s.mu.holds)
	s.mu.holds = slices.DeleteFunc(s.mu.holds, func(until time.Time) bool { return !until.After(now) })
	for range held - len(s.mu.holds) {
		s.releaseLocked()
	}
	if len(s.mu.waiting) == 0 || len(s.mu.holds) == 0 {
		return // without holds, all slots belong to scans that have yet to call start
	}
	if wait := slices.MinFunc(s.mu.holds, time.Time.Compare).Sub(now); s.mu.overdue == nil {
		s.mu.overdue = time.AfterFunc(wait, s.reclaim)
	} else {
		s.mu.overdue.Reset(wait)
	}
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
	s.reclaimLocked()
	return w
}

// withdraw leaves the queue, or releases the slot that the waiter has been granted.
func (s *scanSlots) withdraw(w *scanWaiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.mu.waiting, w); i >= 0 {
		s.mu.waiting = slices.Delete(s.mu.waiting, i, i+1)
	} else {
		s.releaseLocked()
	}
}

func (s *scanSlots) releaseLocked() {
	if len(s.mu.waiting) == 0 {
		s.mu.free++
		return
	}
	close(s.mu.waiting[0].granted)
	s.mu.waiting = s.mu.waiting[1:]
}
