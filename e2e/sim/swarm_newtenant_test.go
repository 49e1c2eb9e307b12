package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// loadIntoNewTenants races a load, which expects no tenant, against the creation of one. At most one of them may succeed.
func (r *swarmRun) loadIntoNewTenants() {
	round := 0
	r.every(5*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		round++
		name := fmt.Sprint("newcomer-", round)
		prefix := fmt.Sprintf("v/6/%d/", round)
		loader := oneOf(rng, r.c.staying()...)
		delay := time.Duration(rng.Int64N(int64(time.Millisecond) << rng.IntN(9)))

		var load sync.WaitGroup
		var loadErr error
		load.Go(func() {
			time.Sleep(delay)
			txn := &pb.TxnRequest{Success: leasedPuts(0, prefix+"loaded")}
			_, loadErr = r.at(loader).kv().Txn(binding.Bind(ctx, txn, nil, binding.Nobody), txn)
		})
		api := r.at(n).tenants()
		_, createErr := api.TenantCreate(ctx, &pontoonpb.TenantCreateRequest{Name: name, Prefix: []byte(prefix), Certificate: true})
		load.Wait()
		r.c.Logf("tenant %s: %v; its load after %v: %v", name, createErr, delay, loadErr)
		if createErr == nil && loadErr == nil {
			r.errorf("a load through node %d has reached the new tenant %s", loader.index, name)
		}
	})
}
