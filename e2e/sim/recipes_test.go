package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/recipes"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestRecipes has clients lock, elect and move money with etcd's own concurrency package: first while only
// leaders move, then under all faults. See package recipes.
func TestRecipes(t *testing.T) {
	longtest.Skip(t)
	for _, tc := range []struct {
		name   string
		faults Faults
		during time.Duration
	}{{"moving leaders", Transfers, *durationFlag / 2}, {"all faults", AllFaults, *durationFlag}} {
		t.Run(tc.name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				opt := Options{Seed: seed, Splits: len(recipes.Splits), Configure: func(_ int, cfg *node.Config) {
					for i, key := range recipes.Splits {
						cfg.InitialSplits[i] = []byte(key)
					}
				}}
				if seed%2 == 0 {
					opt.Policy = node.LeadersSpread
				}
				c := New(t, opt)
				run, err := recipes.Start(recipes.Options{Seed: seed, Drift: 0.05, Dial: func(
					i int, leases func(pb.LeaseClient) pb.LeaseClient,
				) (*clientv3.Client, error) {
					return c.Client(1+i%c.Size(), leases), nil
				}})
				if err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				defer run.Close()
				c.Nemesis(tc.during, tc.faults)
				time.Sleep(*durationFlag / 5)
				r, err := run.Finish()
				if err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				t.Logf("%v; errors: %v", r, r.Errors)
				for _, v := range r.Violations[:min(len(r.Violations), 5)] {
					t.Errorf("seed %d: %v", seed, v)
				}
				if r.Counted == 0 || r.Leaders == 0 || r.Moved == 0 {
					t.Errorf("seed %d: some recipe never worked", seed)
				}
			})
		})
	}
}
