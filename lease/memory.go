package lease

import (
	"cmp"
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// listingFree is how much a listing may take before it needs memory of the budget.
var listingFree = threshold.New("lease.listingFree", 128<<10, 128)

const (
	// listedBytes is what a listed key or lease takes besides the key's bytes, which are in memory keyCopies
	// times: in a page, in the list, and in the encoded response.
	listedBytes, keyCopies = 128, 3
	// pagesBytes is what a list of keys reserves in advance, for the pages that are in flight.
	pagesBytes = 8 << 20
)

// listing is the memory for a list of keys or leases while its pages arrive. It never waits for memory while it
// holds some. Its methods may be called concurrently.
type listing struct {
	memory *budget.Broker
	mu     sync.Mutex
	need   int64        // guarded by mu
	grant  budget.Grant // guarded by mu
}

// reserve waits for the memory of the first pages. Otherwise any number of lists could ask for a page at once.
func (l *listing) reserve(ctx context.Context) error {
	grant, err := l.memory.Take(ctx, budget.Lists, budget.Flow{}, min(pagesBytes, l.memory.Most(budget.Lists)))
	if err != nil {
		return cmp.Or(ctx.Err(), rpctypes.ErrGRPCRequestTooManyRequests)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.grant = grant
	return nil
}

// addKeys takes the memory for a page of keys.
func (l *listing) addKeys(keys [][]byte) error {
	bytes := listedBytes * len(keys)
	for _, k := range keys {
		bytes += keyCopies * len(k)
	}
	return l.add(bytes)
}

// add takes more memory. Its error is for the client.
func (l *listing) add(bytes int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.need += int64(bytes); l.need <= max(int64(listingFree.Get()), l.grant.Bytes()) {
		return nil
	}
	if most := l.memory.Most(budget.Lists); l.need > most {
		return status.Errorf(codes.ResourceExhausted, "pontoon: the list needs more than the %d MiB that this node "+
			"allows per response: read the keys with a paginated range, or raise --memory-limit", most>>20)
	}
	if l.grant.Bytes() == 0 {
		l.grant = l.memory.Hold(budget.Lists, budget.Flow{}, 0)
	}
	if !l.grant.More(l.need - l.grant.Bytes()) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}

// done releases the memory. Package api counts the response again until it is sent.
func (l *listing) done() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.grant.Done()
}
