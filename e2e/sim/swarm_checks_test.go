package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// checkConcurrently checks a range while another check of it starts, which may be joined, superseded or abandoned.
func (r *swarmRun) checkConcurrently(
	ctx context.Context, admin pontoonpb.AdminClient, id uint64, rng *rand.Rand,
) (*pontoonpb.RangeCheckResponse, error) {
	other := &pontoonpb.RangeCheckRequest{RangeId: id, Slowly: rng.IntN(2) == 0, PatienceMillis: rng.Int64N(5000)}
	brief, cancel := context.WithTimeout(ctx, time.Duration(rng.Int64N(int64(3*time.Second))))
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		if resp, _ := admin.RangeCheck(brief, other); resp.GetVerdict() == pontoonpb.RangeCheckResponse_DIFFERENT {
			r.errorf("a concurrent check returns %v", resp)
		}
	})
	return admin.RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: id})
}
