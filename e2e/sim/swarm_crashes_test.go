package sim

import (
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// crashes has one, several or all nodes crash, and crash again while they start. None of that may look like a rollback.
func (r *swarmRun) crashes() {
	r.c.Nemesis(*durationFlag/10, r.faults)
	for range 3 {
		r.sleepUpTo(1500 * time.Millisecond)
		nodes := r.c.staying()
		r.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		nodes = nodes[:oneOf(r.rng, 1, 1+r.rng.IntN(len(nodes)), len(nodes))]
		apart := oneOf(r.rng, 0, 0, 600*time.Millisecond)
		var wg sync.WaitGroup
		for _, n := range nodes {
			rng := rand.New(rand.NewPCG(r.rng.Uint64(), 0))
			wg.Go(func() {
				time.Sleep(time.Duration(rng.Float64() * float64(apart)))
				n.crashLoop(rng, oneOf(rng, 0, 1, 2, 6)/oneOf(rng, 1, len(nodes)))
			})
		}
		wg.Wait()
	}
}

// crashLoop crashes the node, and then a number of its starts. It leaves the node running.
func (n *Node) crashLoop(rng *rand.Rand, starts int) {
	// Each order of magnitude from 100 µs to a second is equally likely.
	wait := func() { time.Sleep(time.Duration(1e5 * math.Pow(1e4, rng.Float64()))) }
	crash := func() {
		oneOf(rng, n.c.Kill, n.c.PowerOff, n.c.PowerOff)(n.index)
		wait()
	}
	crash()
	for range starts {
		if rng.IntN(3) == 0 {
			n.crashWhileOpening(rng)
			continue
		}
		n.c.Restart(n.index)
		wait()
		crash()
	}
	n.c.Restart(n.index)
}

// crashWhileOpening leaves the disk of a node that is down as a crash would, before one of the writes and syncs with
// which the node opens its directory. The last ones, which record the start, are the most likely.
func (n *Node) crashWhileOpening(rng *rand.Rand) {
	var (
		mu     sync.Mutex
		writes int        // guarded by mu, as is rng
		image  *vfs.MemFS // guarded by mu
	)
	cfg, disk := n.c.config(n), n.disk()
	window, crash := oneOf(rng, 4, 8, 100), vfs.CrashCloneCfg{UnsyncedDataPercent: oneOf(rng, 0, 50, 100), RNG: rng}
	cfg.FS = errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			if writes++; rng.IntN(min(writes, window)) == 0 {
				image = disk.CrashClone(crash)
			}
		}
		return nil
	}))
	n.c.Logf("node %d crashes while it opens its directory", n.index)
	p, err := node.New(*cfg)
	if err == nil {
		mu.Lock()
		n.setDisk(image)
		mu.Unlock()
		err = p.Close()
	}
	if err != nil {
		n.c.t.Errorf("node %d: %v", n.index, err)
	}
}
