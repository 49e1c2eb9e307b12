package sim

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
)

// tinyEngineBytes is the least size of a cold run's memtables and caches.
const tinyEngineBytes = 32 << 10

// drawDisks gives some runs modelled disks, and so little memory that their few keys are read from tables. Without
// the replay runtime, those reads take no time.
func (s *swarm) drawDisks(rng *rand.Rand) {
	if rng.IntN(3) > 0 {
		return
	}
	s.memTable = oneOf[int64](rng, 1, 1, 2) * tinyEngineBytes
	s.cache = oneOf[int64](rng, 1, 1, 4) * s.memTable // memtables count against it
	speed := diskmodel.Cloud()
	speed.Read, speed.Sync = speed.Read/oneOf[time.Duration](rng, 1, 1, 5), oneOf(rng, 0, speed.Sync) // on top of Options.Sync
	model := &diskmodel.Options{Speed: speed, PageCacheBytes: oneOf[int64](rng, 0, 0, 8<<10)}
	s.names = append(s.names, fmt.Sprintf("cold(memtable %d, caches %d+%d, %+v)", s.memTable, s.cache, model.PageCacheBytes, speed))
	if !replay.Active() {
		return
	}
	s.opt.volume = model
	if rng.IntN(3) > 0 {
		s.faults, s.names = s.faults|slowVolumes, append(s.names, "slow-volumes")
	}
	if rng.IntN(4) == 0 {
		s.episodes = append(s.episodes, "slow-disk")
	}
}

// tightSnapshotBytes is the size above which a snapshot needs free space in a run with tight disks.
const tightSnapshotBytes = 64

// tightenDisk leaves a node too little space for some or all snapshots, for 3 seconds out of 9, until the faults end.
// Half of the disk stays free, so the node still accepts writes. Its size is unknown in between, because disks of
// different sizes would keep placement moving replicas.
func (r *swarmRun) tightenDisk(i int, cfg *node.Config) {
	tight := [...]uint64{tightSnapshotBytes / 2, 4 << 10}[r.opt.Seed%2]
	cfg.DiskFree = func() (free, total uint64, err error) {
		if r.roomy.Load() || (time.Now().Unix()/3+int64(i))%3 > 0 {
			return 0, 0, nil
		}
		return tight, 2 * tight, nil
	}
}

// slowDisk lasts long enough for the node to lose its leaders. The final checks need it to recover.
func (r *swarmRun) slowDisk() {
	defer r.c.slowVolume(oneOf(r.rng, max(r.c.Sequencer(), 1), r.anyNode().index), r.rng)()
	time.Sleep(12 * time.Second)
}

// failReads fails the first read of every block on all nodes, which must not stop any. One node also gets a bad sector.
// It may exit once, and must then repair its replicas amid other faults.
func (r *swarmRun) failReads() {
	const checkedAtStart = 16 << 10 // of each file; a sector beyond could end the node during the checks
	victim := r.nodeWithTables()
	path, offset := victim.findData(func(content []byte) int {
		if len(content) <= blobFooterBytes || r.rng.IntN(4) == 0 {
			return -1
		}
		return r.rng.IntN(min(len(content)-blobFooterBytes, checkedAtStart))
	})
	r.c.Logf("reads fail once, and always at %d in %q", offset, path)
	var seen sync.Map
	var transient, lasting atomic.Int64
	fail := func(read diskmodel.Read) error {
		if read.Covers(path, int64(offset)) {
			lasting.Add(1)
			return errLastingRead
		}
		if _, again := seen.LoadOrStore(read, true); !again {
			transient.Add(1)
			return syscall.EIO
		}
		return nil
	}
	for _, n := range r.c.all() {
		n.reads.Store(&fail)
	}
	r.sleepUpTo(2 * time.Second)
	r.c.Kill(victim.index)
	r.c.Heal() // fails if no request has met the sector
	r.c.Heal()
	if !victim.Up() {
		r.c.t.Fatalf("node %d does not start with a bad sector", victim.index)
	}
	defer r.repairInStorm()()
	for _, n := range r.c.all() {
		n.reads.Store(nil)
	}
	r.c.t.Logf("read errors: %d transient, %d lasting", transient.Load(), lasting.Load())
}
