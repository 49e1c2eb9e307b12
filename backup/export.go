package backup

import (
	"context"
	"sync"
)

// export makes a tenant's own snapshot. Tenants have a slot of their own, because the operator's would let them block
// the operator's snapshots, and drop one that waits to be resumed.
func (s *Service) export(ctx context.Context, requested Options, use func(*Snapshot) error) error {
	prefix := string(requested.Tenant.Prefix)
	o := &Options{Scope: Scope{Prefix: prefix, Namespace: true}, Tenant: requested.Tenant, Abort: requested.Abort}
	return s.exports.run(ctx, prefix, func() error {
		d, err := s.prepare(ctx, s.exports.slot, o)
		if err != nil {
			return err
		}
		return s.send(d, o, use)
	})
}

// exportQueue lets only one export per tenant use or wait for the slot, so tenants take turns.
type exportQueue struct {
	slot *slot

	mu     sync.Mutex
	queued map[string]chan struct{} // by prefix; closed when that export ends
}

func (q *exportQueue) run(ctx context.Context, prefix string, export func() error) error {
	for earlier := q.enter(prefix); earlier != nil; earlier = q.enter(prefix) {
		select {
		case <-earlier:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer q.leave(prefix)
	return export()
}

// enter queues a tenant and returns nil, or returns the channel of its earlier export.
func (q *exportQueue) enter(prefix string) (earlier <-chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if earlier = q.queued[prefix]; earlier == nil {
		q.queued[prefix] = make(chan struct{})
	}
	return earlier
}

func (q *exportQueue) leave(prefix string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	close(q.queued[prefix])
	delete(q.queued, prefix)
}
