package sim

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
)

// crashes has one, several or all nodes crash, and crash again while they start. None of that may look like a rollback.
func (r *swarmRun) crashes() {
	if r.rng.IntN(5) > 0 {
		r.c.awaitDiskChecks()
	}
	r.c.Nemesis(*durationFlag/10, r.faults)
	for range 3 {
		r.sleepUpTo(1500 * time.Millisecond)
		nodes := r.someNodes()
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
	if r.rng.IntN(3) == 0 {
		r.checkNotMixed()
	}
}

// checkNotMixed checks that salvage would not take the disks for those of different moments, if all lost power now.
func (r *swarmRun) checkNotMixed() {
	surveyed := errors.New("surveyed")
	opt := salvage.Options{FS: vfs.NewMem(), Confirm: func(s *salvage.Survey) error {
		if s.Mixed != "" {
			return errors.New(s.Mixed)
		}
		return surveyed
	}}
	for _, n := range r.c.staying() {
		dir := fmt.Sprintf("/n%d", n.index)
		r.c.must(errorOf(vfs.Clone(n.image(oneOf(r.rng, 0, 50, 100)), opt.FS, dir, dir)))
		opt.Dirs = append(opt.Dirs, dir)
	}
	if err := salvage.Save(r.ctx, opt, nil); !errors.Is(err, surveyed) {
		r.errorf("salvage after a power failure: %v", err)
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
