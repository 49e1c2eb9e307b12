package servercmd

import "github.com/pontoon-kv/pontoon/cmd/pontoon/node"

const (
	// largeMemory is the memory limit above which the cache grows. Smaller machines often share their memory
	// with a kube-apiserver or with other nodes, without any limit that says so.
	largeMemory = 16 << 30
	// memTableBytesMost limits what a restart has to replay.
	memTableBytesMost = 256 << 20
)

// scaleToMachine raises the sizes whose flags are not set.
func scaleToMachine(c *node.Config, set func(flag string) bool, processors int) {
	if !set("engine-cache-bytes") {
		c.CacheBytes += max(0, c.MemoryLimit-largeMemory) / 4
	}
	if !set("engine-memtable-bytes") {
		c.MemTableBytes = max(c.MemTableBytes, uint64(min(max(0, c.CacheBytes/16), memTableBytesMost)))
	}
	if c.SnapshotBytesPerSecond == 0 {
		c.SnapshotBytesPerSecond = int64(min(max(processors, 4), 64)) * (8 << 20)
	}
}
