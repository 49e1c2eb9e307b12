// Package turns shares a fixed number of slots among clients that have not proved who they are.
package turns

import (
	"context"
	"net/netip"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
)

// waitingMax bounds the requests that wait for a slot.
const waitingMax = 1024

// Slots is a semaphore at which addresses take turns, and within each address, the user names that its requests claim.
// Addresses come first, because a client can claim any number of names. It is safe for concurrent use.
type Slots struct {
	mu      sync.Mutex                       // guards all below
	free    int                              // if positive, no request waits
	waiting fairqueue.Queue[string, *waiter] // by address, each ordered by round
}

type waiter struct {
	entry  fairqueue.Entry[string, *waiter]
	name   string
	round  int        // a name has at most one request in each round of an address
	result chan error // nil grants a slot
}

// New returns n free slots.
func New(n int) *Slots { return &Slots{free: n} }

// Wait returns nil when the request has a slot, which it must release with Done.
func (t *Slots) Wait(ctx context.Context, address, name string) error {
	address = Origin(address)
	t.mu.Lock()
	if t.free > 0 {
		t.free--
		t.mu.Unlock()
		return nil
	}
	w := t.push(address, name)
	if t.waiting.Len() > waitingMax {
		t.shed(address)
	}
	t.mu.Unlock()

	select {
	case err := <-w.result:
		return err
	case <-ctx.Done():
		t.leave(w)
		return ctx.Err()
	}
}

// leave gives up a request's place, or its slot if its turn has just come.
func (t *Slots) leave(w *waiter) {
	t.mu.Lock()
	queued := t.waiting.Remove(&w.entry)
	t.mu.Unlock()
	if !queued && <-w.result == nil {
		t.Done()
	}
}

// Done releases a slot, or passes it to the next request.
func (t *Slots) Done() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.waiting.Len() == 0 {
		t.free++
		return
	}
	f := t.waiting.Next()
	t.wake(f.Front(), nil)
	t.waiting.EndTurn(f)
}

func (t *Slots) push(address, name string) *waiter {
	w := &waiter{name: name, result: make(chan error, 1)}
	if f := t.waiting.Flow(address); f != nil {
		w.round = f.Front().round
		for other := range f.Values() {
			if other.round > w.round {
				t.waiting.InsertBefore(&other.entry, &w.entry, w)
				return w
			}
			if other.name == name {
				w.round++
			}
		}
	}
	t.waiting.Push(address, &w.entry, w)
	return w
}

// shed rejects the last request of the longest flow, which is that of address in a tie.
func (t *Slots) shed(address string) {
	longest := t.waiting.Flow(address)
	for f := range t.waiting.Flows() {
		if f.Len() > longest.Len() {
			longest = f
		}
	}
	t.wake(longest.Back(), rpctypes.ErrGRPCRequestTooManyRequests)
}

func (t *Slots) wake(w *waiter, result error) {
	t.waiting.Remove(&w.entry)
	w.result <- result
}

// Origin returns what counts as one address: the host without its port, and of IPv6 only the network, as a
// host has as many addresses there as it likes.
func Origin(address string) string {
	ip, err := netip.ParseAddr(address)
	if with, errPort := netip.ParseAddrPort(address); errPort == nil {
		ip, err = with.Addr(), nil
	}
	if err != nil {
		return address
	}
	ip = ip.Unmap()
	if ip.Is6() {
		if network, err := ip.WithZone("").Prefix(64); err == nil {
			return network.String()
		}
	}
	return ip.String()
}
