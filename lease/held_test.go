package lease

import (
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestRevokeIfTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		expect := func(what string, ttl int64, left int) {
			t.Helper()
			err := s.RevokeIfTTL(t.Context(), 1, ttl)
			awaitDrop()
			if err != nil || len(w.leases) != left {
				t.Fatalf("%s: got %v and %d leases, expected %d", what, err, len(w.leases), left)
			}
		}
		expect("no lease", 5, 0)
		grant(t, s, 1, 5)
		expect("another TTL", 6, 1)
		w.fail = func(c call) error {
			if c.kind == pontoonpb.RangeCall_MARK_LEASE {
				w.leases[1].incarnation++
			}
			return nil
		}
		expect("granted again after the lookup", 5, 1)
		w.fail = nil
		expect("the same TTL", 5, 0)
	})
}
