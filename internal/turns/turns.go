// Package turns shares a fixed number of slots among clients that have not proved who they are.
package turns

import (
	"context"
	"net/netip"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// waitingMax bounds the requests that wait for a slot.
const waitingMax = 1024

// Slots is a semaphore at which addresses take turns, and within each address, the user names that its requests claim.
// Addresses come first, because a client can claim any number of names. It is safe for concurrent use.
type Slots struct {
	mu      sync.Mutex           // guards all below
	free    int                  // if positive, no request waits
	queues  map[string][]*waiter // by address, each ordered by round
	waiting int
	order   []string // addresses with queues; the first is next
}

type waiter struct {
	name   string
	round  int        // a name has at most one request in each round of an address
	result chan error // nil grants a slot
}

// New returns n free slots.
func New(n int) *Slots { return &Slots{free: n, queues: map[string][]*waiter{}} }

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
	if t.waiting > waitingMax {
		t.shed(address)
	}
	t.mu.Unlock()

	select {
	case err := <-w.result:
		return err
	case <-ctx.Done():
		t.leave(address, w)
		return ctx.Err()
	}
}

// leave gives up a request's place, or its slot if its turn has just come.
func (t *Slots) leave(address string, w *waiter) {
	t.mu.Lock()
	i := slices.Index(t.queues[address], w)
	if i >= 0 {
		t.remove(address, i)
	}
	t.mu.Unlock()
	if i < 0 && <-w.result == nil {
		t.Done()
	}
}

// Done releases a slot, or passes it to the next request.
func (t *Slots) Done() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.waiting == 0 {
		t.free++
		return
	}
	address := t.order[0]
	t.order = append(t.order[1:], address)
	t.remove(address, 0) <- nil
}

func (t *Slots) push(address, name string) *waiter {
	q, w := t.queues[address], &waiter{name: name, result: make(chan error, 1)}
	if len(q) == 0 {
		t.order = append(t.order, address)
	} else {
		w.round = q[0].round
	}
	i := 0
	for ; i < len(q) && q[i].round <= w.round; i++ {
		if q[i].name == name {
			w.round++
		}
	}
	t.queues[address] = slices.Insert(q, i, w)
	t.waiting++
	return w
}

// shed rejects the last request of the longest queue, which is that of address in a tie.
func (t *Slots) shed(address string) {
	for a, q := range t.queues {
		if len(q) > len(t.queues[address]) {
			address = a
		}
	}
	t.remove(address, len(t.queues[address])-1) <- rpctypes.ErrGRPCRequestTooManyRequests
}

// remove takes a request out of its queue.
func (t *Slots) remove(address string, i int) chan error {
	q := t.queues[address]
	w := q[i].result
	t.waiting--
	if len(q) > 1 {
		t.queues[address] = slices.Delete(q, i, i+1)
		return w
	}
	delete(t.queues, address)
	t.order = slices.DeleteFunc(t.order, func(a string) bool { return a == address })
	return w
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
