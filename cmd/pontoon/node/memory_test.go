package node

import (
	"errors"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// TestAvailableMemory reads the limits of machines and containers.
func TestAvailableMemory(t *testing.T) {
	const machine = "MemTotal:       24684084 kB\nMemFree: 1 kB\n"
	for _, tc := range []struct {
		name  string
		files map[string]string
		want  int64
	}{
		{"unknown", nil, 0},
		{"a machine", map[string]string{"/proc/meminfo": machine}, 24684084 << 10},
		{"a container", map[string]string{
			"/proc/meminfo": machine, "/proc/self/cgroup": "0::/\n",
			"/sys/fs/cgroup/memory.max": "1073741824\n",
		}, 1 << 30},
		{"a unit in a slice with a limit", map[string]string{
			"/proc/meminfo": machine, "/proc/self/cgroup": "0::/system.slice/pontoon.service\n",
			"/sys/fs/cgroup/system.slice/pontoon.service/memory.max": "max\n",
			"/sys/fs/cgroup/system.slice/memory.max":                 "2147483648\n",
		}, 2 << 30},
		{"a unit with MemoryHigh", map[string]string{
			"/proc/meminfo": machine, "/proc/self/cgroup": "0::/\n",
			"/sys/fs/cgroup/memory.max": "2147483648\n", "/sys/fs/cgroup/memory.high": "1073741824\n",
		}, 1 << 30},
		{"version 1", map[string]string{
			"/proc/meminfo": machine, "/proc/self/cgroup": "9:cpu:/x\n4:memory:/docker/1\n",
			"/sys/fs/cgroup/memory/docker/1/memory.limit_in_bytes": "536870912\n",
			"/sys/fs/cgroup/memory/memory.limit_in_bytes":          "9223372036854771712\n",
		}, 512 << 20},
	} {
		got := availableMemory(func(path string) ([]byte, error) {
			text, ok := tc.files[path]
			if !ok {
				return nil, errors.New("no such file")
			}
			return []byte(text), nil
		})
		if got != tc.want {
			t.Errorf("%s: %d bytes, want %d", tc.name, got, tc.want)
		}
	}
}

// TestMemoryParts: the parts of every limit fit into it, and large limits leave the cache as it is.
func TestMemoryParts(t *testing.T) {
	for limit := int64(memoryLimitMin); limit < 1<<40; limit += limit / 7 {
		c := Default()
		c.MemoryLimit = limit
		if err := c.checkLimits(); err != nil {
			t.Fatal(err)
		}
		p := c.divideMemory(zap.NewNop())
		if err := c.checkLimits(); err != nil {
			t.Errorf("%d: %v", limit, err)
		}
		if p.requests < limit/3 || p.cache+p.requests > limit*7/8 || int64(4*p.memTable) > p.cache {
			t.Errorf("%d: %+v", limit, p)
		}
		if heap := c.HeapLimit(true, Resident{}); heap < p.requests+limit/32 || heap+p.cache > limit {
			t.Errorf(
				"%d: a heap of %d for requests of %d and a cache of %d", limit, heap, p.requests, p.cache,
			)
		}
		if limit >= 4<<30 && p.cache != Default().CacheBytes {
			t.Errorf("%d: the cache has only %d bytes", limit, p.cache)
		}
	}
	c := Default()
	if p := c.divideMemory(zap.NewNop()); p.requests != 0 || p.cache != Default().CacheBytes ||
		c.HeapLimit(true, Resident{}) != 0 {
		t.Errorf("without a limit: %+v", p)
	}
}

// TestHeapLeavesRoomForTheRest: Go's memory, the binary and the C library's memory fit the limit together, also if the
// cache fills only after the measurement. But requests keep their memory, whatever is measured.
func TestHeapLeavesRoomForTheRest(t *testing.T) {
	const binary = 60 << 20
	for limit := int64(512 << 20); limit < 1<<40; limit += limit / 7 {
		c := Default()
		c.MemoryLimit = limit
		p := c.memoryParts()
		full := p.cache + p.cache/placementShare
		for _, n := range []struct{ measured, later int64 }{
			{measured: 0, later: full + 24<<20},
			{measured: full + 40<<20, later: full + 48<<20},
		} {
			heap := c.HeapLimit(true, Resident{Binary: binary, Native: n.measured})
			if total := heap + binary + n.later; total > limit {
				t.Errorf("limit %d: with %+v, the node takes %d", limit, n, total)
			}
		}
		if heap := c.HeapLimit(true, Resident{Native: limit}); heap <= p.requests {
			t.Errorf("limit %d: a heap of %d for requests of %d", limit, heap, p.requests)
		}
	}
}

func TestMemoryLimitAboveTheMachine(t *testing.T) {
	usual := DefaultMemoryLimit(1)
	if usual == 0 {
		t.Skip("the available memory is unknown")
	}
	for limit, warnings := range map[int64]int{0: 0, usual: 0, 2 * usual: 1} {
		core, log := observer.New(zap.WarnLevel)
		c := Default()
		c.MemoryLimit = limit
		if c.divideMemory(zap.New(core)); log.Len() != warnings {
			t.Errorf("limit %d: %v, want %d warnings", limit, log.All(), warnings)
		}
	}
}
