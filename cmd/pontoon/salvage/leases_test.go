package salvage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestRewindFindsEndedLease rewinds to before a revocation that the only directory has already applied. The ID was also
// granted before and after that lease.
func TestRewindFindsEndedLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, ctx := start(t, 3), newImages(), auth.AsNode(t.Context())
		useID := func(ttl int64) {
			_, err := c.nodes[0].Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: ttl})
			must(t, err)
			_, err = c.nodes[0].KV().Put(ctx, &pb.PutRequest{Key: []byte("k2"), Lease: 7})
			must(t, err)
			_, err = c.nodes[0].Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 7})
			must(t, err)
			time.Sleep(time.Second)
		}
		useID(100)
		_, err := c.nodes[0].Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 900})
		must(t, err)
		for _, key := range []string{"k1", "k4"} {
			_, err = c.nodes[0].KV().Put(ctx, &pb.PutRequest{Key: []byte(key), Lease: 7})
			must(t, err)
		}
		_, err = c.nodes[0].KV().Put(ctx, &pb.PutRequest{Key: []byte("k7")}) // the last write of the third range
		must(t, err)
		time.Sleep(2 * time.Second)
		_, err = c.nodes[0].Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 7})
		must(t, err)
		time.Sleep(time.Second)
		useID(200)
		m.take(t, c, 2)
		c.close()
		must(t, m.removeClaimsOf("/n3/data", 1)) // so nothing proves that the third range is complete up to the revocation
		m.Rewind = RewindAlways
		s := m.salvage(t)
		if l := s.content.Leases; s.keys["k1"] == 0 || len(l) != 1 || l[0].TTL != 900 {
			t.Errorf("got the keys %v and the leases %v, want k1 and a TTL of 900 s", s.keys, l)
		}
	})
}
