package calls

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
)

// ErrDown is the error of a call that is not sent because the failure detector has declared its peer down.
var ErrDown = fmt.Errorf("%w: the node is unreachable", transport.ErrNotSent)

var errInterrupted = fmt.Errorf("%w: the node is unreachable", transport.ErrLost)

// FailsFast reports whether calls of a method get ErrDown while their peer is down. These are the calls that clients
// wait for and that another node can serve. The others, such as snapshots and proofs, would gain nothing, and a false
// alarm would waste their work.
func FailsFast(m transport.Method) bool {
	switch m {
	case transport.MethodRange, transport.MethodSteps, transport.MethodForward, transport.MethodPlacement, transport.MethodRelay:
		return true
	}
	return interruptible(m)
}

// interruptible reports whether all callers of a method recover from a lost response.
func interruptible(m transport.Method) bool {
	switch m {
	case transport.MethodConfirm, transport.MethodGets, transport.MethodExchange, transport.MethodResolve, transport.MethodFeed:
		return true
	}
	return false
}

// PeerDown fails the calls that can be retried elsewhere. A write that was sent cannot be, so it waits until its stream
// times out: it still succeeds if the peer was only slow.
func (t *Table) PeerDown() {
	t.mu.Lock()
	defer t.mu.Unlock()
	var ended []*Call
	for id, c := range t.mu.inFlight {
		if interruptible(c.Method) || liveness.IsInterruptible(c.ctx) {
			ended = append(ended, c)
			delete(t.mu.inFlight, id)
		}
	}
	sortByID(ended)
	for range t.mu.queue.Len() {
		if c := t.mu.queue.Pop(); c.state == queued && FailsFast(c.Method) {
			ended = append(ended, c)
			t.mu.queueBytes -= len(c.Payload)
		} else {
			t.mu.queue.Push(c)
		}
	}
	for _, c := range ended {
		err := ErrDown
		if c.state == sent {
			err = errInterrupted
		}
		c.state = finished
		t.finisher.Do(func() { c.detach(); c.done(nil, err) })
	}
}
