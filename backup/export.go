package backup

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// export makes a tenant's own snapshot. Tenants have a slot of their own, because the saving semaphore would let them block
// the operator's snapshots, and drop one that waits to be resumed.
func (s *Service) export(ctx context.Context, t *pontoonpb.AuthTenant, use func(*Snapshot) error) error {
	return s.exports.run(ctx, string(t.Prefix), func() error {
		own := &turn{s: s, slot: s.exports.slot}
		defer own.release()
		snap, err := s.make(ctx, own, &Options{Scope: Scope{Prefix: string(t.Prefix), Namespace: true}, Tenant: t})
		if err != nil {
			return err
		}
		defer s.drop(snap)
		defer s.metrics.did(phaseSend, time.Now(), snap.Size)
		return use(snap)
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
