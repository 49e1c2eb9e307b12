package lease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// heldDrop is a world in which no record can be dropped until release is closed.
type heldDrop struct {
	*world
	release chan struct{}
}

func (h heldDrop) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, again bool,
) error {
	if kind == pontoonpb.RangeCall_DROP_LEASE {
		select {
		case <-h.release:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return h.world.Step(ctx, key, kind, req, reply, again)
}

// holdDrop returns a service with the leases 1 and 2. Lease 1 has a key.
func holdDrop(t *testing.T) (heldDrop, *Service) {
	h := heldDrop{newWorld(t, nil), make(chan struct{})}
	s, err := newService(Config{}, h, h)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	grant(t, s, 1, 60)
	grant(t, s, 2, 60)
	h.attach("a", 1)
	return h, s
}

// TestRevokeBeforeDrop: after a revocation is answered, no call shows the lease as alive, however long its
// record stays.
func TestRevokeBeforeDrop(t *testing.T) {
	for name, alive := range map[string]func(context.Context, *Service) (bool, error){
		"time to live": func(ctx context.Context, s *Service) (bool, error) {
			st, err := s.TimeToLive(ctx, 1, false)
			return st.Exists, err
		},
		"list": func(ctx context.Context, s *Service) (bool, error) {
			list, _, err := s.Leases(ctx)
			return err == nil && (len(list) != 1 || list[0] != 2), err
		},
		"grant": func(ctx context.Context, s *Service) (bool, error) {
			_, err := s.Grant(ctx, 1, 60)
			return err != nil && !ids.Retryable(err), err
		},
		"keep-alive": func(_ context.Context, s *Service) (alive bool, err error) {
			done := make(chan struct{})
			s.KeepAlive(1, func(ttl int64, e error) { alive, err = ttl > 0, e; close(done) })
			<-done
			return alive, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, s := holdDrop(t)
				if rev, err := s.Revoke(t.Context(), 1); err != nil || rev != 2 || len(h.keys) != 0 {
					t.Fatalf("revision %d, keys %v, error %v", rev, h.keys, err)
				}
				if is, err := alive(t.Context(), s); is || err == nil {
					t.Errorf("while Drop is held: alive %v, error %v", is, err)
				}
				time.AfterFunc(2*time.Second, func() { close(h.release) })
				if is, err := alive(t.Context(), s); is || err != nil {
					t.Errorf("when Drop continues: alive %v, error %v", is, err)
				}
			})
		})
	}
}

// TestStuckRevocationAllowsBackups: a backup waits only briefly, and then includes the lease.
func TestStuckRevocationAllowsBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := holdDrop(t)
		if _, err := s.Revoke(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		if list, err := s.Grants(t.Context()); err != nil || len(list) != 2 {
			t.Errorf("while Drop is held: %v, %v", list, err)
		}
		time.AfterFunc(endTimeout/2, func() { close(h.release) })
		if list, err := s.Grants(t.Context()); err != nil || len(list) != 1 {
			t.Errorf("when Drop continues: %v, %v", list, err)
		}
	})
}
