package snapshot

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Transfer is the progress of a copy: a snapshot, and then the log that was written meanwhile.
type Transfer struct {
	Range ids.RangeID
	To    ids.NodeID
	// Total is an estimate. 0 means that it is unknown.
	Done, Total int64
	Since       time.Time
}

// Flight is one attempt to copy a replica. The sender lists it from the start of its snapshot until it is closed. The
// zero value is ready for concurrent use.
type Flight struct {
	done    atomic.Int64 // of the snapshot and the log
	unsent  atomic.Int64 // of the snapshot; an estimate, which may become negative
	backlog atomic.Int64
	closed  atomic.Bool
}

// Close ends the attempt. It cancels a snapshot that is queued or in flight.
func (f *Flight) Close() { f.closed.Store(true) }

// FollowLog records that the replica has received some more bytes of the log, and how many it still lacks.
func (f *Flight) FollowLog(received, backlog int64) {
	f.done.Add(received)
	f.backlog.Store(backlog)
}

func (f *Flight) sent(bytes int) {
	f.done.Add(int64(bytes))
	f.unsent.Add(-int64(bytes))
}

// progress lists the flights that have started.
type progress struct {
	mu      sync.Mutex
	flights []listed // guarded by mu
}

type listed struct {
	*Flight
	about Transfer
}

func (p *progress) begin(f *Flight, r ids.RangeID, to ids.NodeID, estimate int64) {
	f.unsent.Store(estimate)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropClosedLocked()
	p.flights = append(p.flights, listed{f, Transfer{Range: r, To: to, Total: estimate, Since: time.Now()}})
}

func (p *progress) dropClosedLocked() {
	p.flights = slices.DeleteFunc(p.flights, func(l listed) bool { return l.closed.Load() })
}

func (p *progress) list() []Transfer {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropClosedLocked()
	out := make([]Transfer, 0, len(p.flights))
	for _, l := range p.flights {
		t := l.about
		if t.Done = l.done.Load(); t.Total > 0 {
			t.Total = t.Done + max(l.unsent.Load(), 0) + l.backlog.Load()
		}
		out = append(out, t)
	}
	slices.SortFunc(out, func(a, b Transfer) int { return cmp.Or(cmp.Compare(a.Range, b.Range), cmp.Compare(a.To, b.To)) })
	return out
}
