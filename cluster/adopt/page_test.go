package adopt

import (
	"context"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A read blames the server's limit only after it has tried a single key.
func TestShrinkingReadInterrupted(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		ctx, cancel := context.WithCancel(t.Context())
		err := newStore(nil, "source", "").shrinking(ctx, 2, func(int) error {
			if interrupted {
				cancel()
			}
			return rpctypes.ErrGRPCTooManyOps
		})
		cancel()
		if transient(err) != interrupted || tooLarge(err) == interrupted {
			t.Errorf("interrupted is %t: got %v", interrupted, err)
		}
	}
}
