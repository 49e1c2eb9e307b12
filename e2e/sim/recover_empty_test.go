package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestRecoverWithoutSurvivor destroys all replicas of a user range or of the system range. Recovery gives up
// exactly those keys, and only when it is told to.
func TestRecoverWithoutSurvivor(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c, ctx := New(t, Options{Nodes: 7, Splits: 6, Seed: seed}), context.Background()
		rng := rand.New(rand.NewPCG(seed, 11))
		target := []string{Key(rng.IntN(Keys)), ""}[rng.IntN(4)/3]
		lost := c.holders(1, target)
		up := slices.DeleteFunc([]int{1, 2, 3, 4, 5, 6, 7}, func(i int) bool { return slices.Contains(lost, i) })
		destroyed := func(key string) bool { return slices.Equal(c.holders(1, key), lost) }
		gone, last := map[string]bool{}, int64(0)
		for i := range Keys {
			gone[Key(i)], last = destroyed(Key(i)), mustPut(t, c, up[0], Key(i), "old")
		}
		lease, err := c.Node(up[0]).Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
		c.must(err)
		leased := Key(rng.IntN(Keys)) + "/leased"
		c.must(errorOf(c.Node(up[0]).KV().Put(ctx, &pb.PutRequest{Key: []byte(leased), Lease: lease.ID})))
		gone[leased] = destroyed(leased) || destroyed("")
		all := watchOne(c, up[1], history.Span{Key: keysStart, End: keysEnd}, 0)
		time.Sleep(time.Second)
		c.lose(lost...)
		time.Sleep(noticed)

		if _, err := c.tryRecover(ctx, up[0]); err == nil || !strings.Contains(err.Error(), "--recreate-empty") {
			t.Fatalf("without the flag: %v", err)
		}
		report, err := c.recoverWith(ctx, up[2], &pontoonpb.RecoveryRequest{RecreateEmpty: true})
		c.must(err)
		c.awaitAllServe(time.Minute)
		have, err := c.listAll(up[3])
		c.must(err)
		for key, want := range gone {
			if (have[key] == 0) != want || key != leased && recoveredRange(report, key).GetEmpty() != want {
				t.Errorf("%s is at revision %d; destroyed: %v; report: %v", key, have[key], want, report)
			}
		}
		if target != "" {
			all.awaitCompacted(c)
			watchOne(c, up[0], history.Span{Key: target}, last).awaitCompacted(c)
		}
		c.must(useLease(ctx, c.Node(up[1]).Process()))
		c.Eventually(2*time.Minute, "repaired", func() error { return c.Settled(up[0], 3) })
		for _, i := range up {
			c.PowerOff(i)
			c.Restart(i)
		}
		c.awaitAllServe(time.Minute)
		c.run(up[0], operation{"snapshot", saveSnapshot}, 10*time.Second)
	})
}
