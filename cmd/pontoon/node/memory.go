package node

import (
	"os"
	"path"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/sys/cgroup"
	"go.uber.org/zap"
)

// A node divides its memory limit:
//
//	limit = reserve + block cache (with memtables) + key index + what requests may hold (internal/flow/budget)
//
// The reserve is for what no request asks for: Raft logs, peer connections, and what the garbage collector has not
// freed yet. It is a quarter of a small limit, and an eighth of a large one.
const (
	memoryLimitMin = 256 << 20
	smallReserve   = 256 << 20
	// cacheShare and the shares below are divisors. The cache may have 1/cacheShare of the limit minus the reserve, and
	// one memtable 1/memTableShare of the cache. There may be four memtables while the disk is slow.
	cacheShare    = 3
	memTableShare = 8
	// placementShare is the size of the placement group's engine, as a part of the node's.
	placementShare = 16
	// keyIndexShare is the limit of the engine's key index, as a part of the cache.
	keyIndexShare = 16
	// binaryBytes is the least that is assumed to be resident of the binary.
	binaryBytes = 40 << 20
	// slackShare is the part of the limit for what the C library keeps of freed memory, and for Go's brief overshoots.
	slackShare = 16
	// garbageShare is the part of the limit that Go always has for garbage. With less, it would do little but collect.
	garbageShare = 32
)

// memoryParts are the parts of a memory limit, without the reserve.
type memoryParts struct {
	cache    int64
	memTable uint64
	requests int64
}

// memoryParts divides the limit. The cache only shrinks if too little is left for requests.
func (c *Config) memoryParts() memoryParts {
	p := memoryParts{cache: c.CacheBytes, memTable: c.MemTableBytes}
	if c.MemoryLimit <= 0 {
		return p
	}
	rest := c.MemoryLimit - max(min(smallReserve, c.MemoryLimit/4), c.MemoryLimit/8)
	p.cache = min(c.CacheBytes, rest/cacheShare)
	p.memTable = max(uint64(engineBytesMin.Get()), min(c.MemTableBytes, uint64(p.cache/memTableShare)))
	p.requests = rest - p.cache - p.cache/placementShare - p.cache/keyIndexShare
	return p
}

// Resident is the measured memory of a node that Go does not manage, in bytes. It is zero if unknown.
type Resident struct {
	Binary int64 // the executable and its libraries
	Native int64 // taken from the C library: the engine's cache, blocks that are still read, and freed memory
}

// HeapLimit returns how large Go's memory may be, so that the node stays within its limit. 0: no limit.
// outside says that the cache is not part of Go's memory.
func (c *Config) HeapLimit(outside bool, measured Resident) int64 {
	if c.MemoryLimit <= 0 {
		return 0
	}
	p := c.memoryParts()
	cache := p.cache + p.cache/placementShare
	slack := min(c.MemoryLimit/slackShare, smallReserve)
	planned := slack
	least := p.requests + c.MemoryLimit/garbageShare
	if outside {
		planned += cache // even while it is empty, because it can fill between two measurements
	} else {
		least += cache
	}
	native := max(planned, measured.Native+slack/2)
	binary := max(binaryBytes, measured.Binary)
	return max(c.MemoryLimit-binary-native, least)
}

// divideMemory applies the parts of the limit to the engines.
func (c *Config) divideMemory(log *zap.Logger) memoryParts {
	if all := availableMemory(os.ReadFile); all > 0 && c.MemoryLimit > all {
		log.Warn("--memory-limit exceeds the available memory, so the node may be killed under load; lower it",
			zap.Int64("memory-limit", c.MemoryLimit), zap.Int64("available", all))
	}
	p := c.memoryParts()
	if p.cache < c.CacheBytes {
		log.Info("the block cache is smaller than configured, to leave memory for requests",
			zap.Int64("memory-limit", c.MemoryLimit),
			zap.Int64("configured", c.CacheBytes), zap.Int64("cache", p.cache))
	}
	c.CacheBytes, c.MemTableBytes = p.cache, p.memTable
	return p
}

// DefaultMemoryLimit returns the limit for each of some nodes in this process. Together they get three
// quarters of the memory that the machine has, or that the process may use there. The result is 0 if that is
// unknown.
func DefaultMemoryLimit(nodes int) int64 {
	all := availableMemory(os.ReadFile)
	if all == 0 {
		return 0
	}
	return max(all/4*3/int64(nodes), memoryLimitMin)
}

// availableMemory returns the least of the machine's memory and the limits of the process's control groups.
func availableMemory(read func(string) ([]byte, error)) int64 {
	all := int64(0)
	lower := func(n int64) {
		if n > 0 && (all == 0 || n < all) {
			all = n
		}
	}
	info, _ := read("/proc/meminfo")
	for line := range strings.Lines(string(info)) {
		if f := strings.Fields(line); len(f) >= 2 && f[0] == "MemTotal:" {
			kib, _ := strconv.ParseInt(f[1], 10, 64)
			lower(kib << 10)
		}
	}
	for _, dir := range cgroup.Dirs(read, "memory") {
		for _, file := range []string{"memory.max", "memory.high", "memory.limit_in_bytes"} { // the last is for cgroup v1
			text, _ := read(path.Join(dir, file))
			n, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64) // "max" parses as 0, which means no limit
			lower(n)
		}
	}
	return all
}
