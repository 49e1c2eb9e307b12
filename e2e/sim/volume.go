package sim

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
)

// errLastingRead is the only read error with which a node may exit.
var errLastingRead = fmt.Errorf("sim: lasting %w", syscall.EIO)

// readFaults decides which reads of a node's tables fail. It outlasts restarts.
type readFaults = atomic.Pointer[func(diskmodel.Read) error]

// faultyDisk returns the disk for the node's next process.
func (n *Node) faultyDisk() vfs.FS {
	disk := n.disk()
	return diskmodel.FailReads(blobFaultFS{FS: disk, next: &n.nextBlob}, func(r diskmodel.Read) error {
		// A killed process is exempt. Pebble would retry its compactions in a loop, and stop virtual time.
		if fail := n.reads.Load(); fail != nil && n.disk() == disk {
			return (*fail)(r)
		}
		return nil
	})
}

// inspect runs f, which reads the node's data for a checker, without the delays of its disk.
func (n *Node) inspect(f func()) {
	if n.volume == nil {
		f()
	} else {
		n.volume.Bypass(f)
	}
}

// inspectWithin is how long inspect may take: Pebble makes it wait for a block that a request is reading already.
func (n *Node) inspectWithin() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.volume == nil || n.suspended != nil {
		return time.Millisecond
	}
	return 400 * time.Millisecond
}

// slowVolume slows down the reads of a node's modelled disk, its syncs, or both. Unlike SlowDisk, it also delays
// flushes, compactions and snapshots.
func (c *Cluster) slowVolume(i int, rng *rand.Rand) (undo func()) {
	normal, volume := c.opt.volume.Speed, c.Node(i).volume
	slow, latency := normal, 25*time.Millisecond<<rng.IntN(4)
	switch rng.IntN(4) {
	case 0:
		slow.Sync = latency
	case 1:
		slow.Read, slow.Sync = latency, latency
	default:
		slow.Read = latency
	}
	c.Logf("the disk of %d takes %v per read and %v per sync", i, slow.Read, slow.Sync)
	volume.SetSpeed(slow)
	return func() {
		c.Logf("the disk of %d recovers", i)
		volume.SetSpeed(normal)
	}
}

func (n *nemesis) slowVolume(i int) func() { return n.c.slowVolume(i, n.rng) }
