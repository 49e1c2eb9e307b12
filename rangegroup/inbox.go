package rangegroup

import (
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
)

// event is work for the worker that runs the replica. Exactly one field is set.
type event struct {
	write   *pipeline.Proposal
	confirm *pipeline.Confirmation
	answer  *pipeline.Exchanged
	visit   *visit
	run     func(*Replica) // control, rare
	floor   ids.Revision   // propose this physical compaction floor
}

// Limits of the requests that one range has not answered yet. They bound memory, not throughput: at 20,000
// requests per second, a queue of 32,768 is more than a second of work. Beyond that, an error serves a client
// better.
const (
	inboxWritesMax = 32768
	inboxBytesMax  = 64 << 20
)

// inbox is where other goroutines leave work for the worker that runs the replica next.
type inbox struct {
	mu struct {
		sync.Mutex
		events []event
		closed bool
		// hold is how many requests gather here before the worker is asked for a turn. While batches are in
		// the pipeline, fewer requests are not worth one. 0: every request asks for a turn. gathered counts
		// these requests.
		hold, gathered int
		// taking is set while the worker is sure to call take again before its turn ends.
		taking bool
		// writes and bytes count the requests that are not answered yet.
		writes, bytes int
	}
}

// pushWrite queues a request. ok is false if the limits are reached; steps that can release locks are
// accepted all the same. If turn is true, the caller has to ask for a turn of the worker.
func (b *inbox) pushWrite(p *pipeline.Proposal) (turn, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	full := b.mu.writes >= inboxWritesMax || b.mu.bytes+p.Size > inboxBytesMax
	if b.mu.closed || full && !(p.Kind != nil && p.Kind.EndsLocks) {
		return false, false
	}
	b.mu.gathered++
	b.mu.writes++
	b.mu.bytes += p.Size
	b.mu.events = append(b.mu.events, event{write: p})
	return !b.mu.taking && (b.mu.gathered >= b.mu.hold || p.Kind.Step()), true
}

// setHold lets up to n requests gather from now on. It reports whether n wait already.
func (b *inbox) setHold(n int) (due bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.hold = n
	return b.mu.gathered > 0 && b.mu.gathered >= n
}

// push queues an event whose number is bounded elsewhere. ok is false after close. If turn is true, the
// caller has to ask for a turn of the worker.
func (b *inbox) push(e event) (turn, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.closed {
		return false, false
	}
	b.mu.events = append(b.mu.events, e)
	return !b.mu.taking, true
}

// release takes answered requests out of the count for the limits.
func (b *inbox) release(writes, bytes int) {
	b.mu.Lock()
	b.mu.writes -= writes
	b.mu.bytes -= bytes
	b.mu.Unlock()
}

// take swaps the queued events for an empty slice. If it returns any, the worker has to call it again.
func (b *inbox) take(spare []event) []event {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.taking = len(b.mu.events) > 0
	if !b.mu.taking {
		return spare[:0]
	}
	e := b.mu.events
	b.mu.events, b.mu.gathered = spare[:0], 0
	return e
}

// leave records that the worker ends its turn without another call of take.
func (b *inbox) leave() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.taking = false
}

func (b *inbox) empty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.mu.events) == 0
}

// close refuses everything from now on and returns what was queued.
func (b *inbox) close() []event {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = true
	e := b.mu.events
	b.mu.events = nil
	return e
}
