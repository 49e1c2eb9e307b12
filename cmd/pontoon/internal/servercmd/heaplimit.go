package servercmd

import (
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
)

// Go lets garbage fill all the memory that it is allowed, so its limit has to leave room for the rest of the process. That
// rest depends on the build, the C library and the sizes of values, so it is measured.

const (
	// measureMemoryEvery is the interval between measurements.
	measureMemoryEvery = time.Second
	// heapLimitStep is the precision of the limit, because each change briefly stops all goroutines.
	heapLimitStep = 1 << 20
)

// limitHeap has Go collect garbage earlier if the memory of some nodes would exceed their limits. $GOMEMLIMIT
// overrides it. After stop, the last limit stays.
func limitHeap(cfg node.Config, nodes int) (stop func()) {
	if cfg.MemoryLimit <= 0 || os.Getenv("GOMEMLIMIT") != "" {
		return func() {}
	}
	var current int64
	adjust := func() {
		all, n := measureResident(), int64(nodes)
		each := node.Resident{Binary: all.Binary / n, Native: all.Native / n}
		limit := n * cfg.HeapLimit(cacheOutside, each)
		limit -= limit % heapLimitStep
		if limit != current {
			current = limit
			debug.SetMemoryLimit(limit)
		}
	}
	adjust()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Rest(ctx, measureMemoryEvery) {
			adjust()
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// measureResident returns the process's memory that Go's limit does not cover, or zero if the system does not tell.
func measureResident() node.Resident {
	statm, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return node.Resident{}
	}
	var size, resident, files int64 // in pages
	if _, err := fmt.Sscan(string(statm), &size, &resident, &files); err != nil {
		return node.Resident{}
	}
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	inGo := int64(samples[0].Value.Uint64() - samples[1].Value.Uint64())
	page := int64(os.Getpagesize())
	anonymous := (resident - files) * page
	return node.Resident{Binary: files * page, Native: max(anonymous-inGo, 0)}
}
