package multiraft

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// TestHungDisk stops the disk of the node that leads all ranges. The process lives and sends heartbeats. So
// only that node itself can give its leaderships away.
func TestHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := make([]atomic.Pointer[chan struct{}], 3)
		var told atomic.Int64
		c := newClusterWith(t, 3, 5, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.disk = func(fs vfs.FS) vfs.FS {
				return onSync(fs, ".log", func() {
					if ch := hung[n.id-1].Load(); ch != nil {
						<-*ch
					}
				})
			}
			n.adjust = func(cfg *Config) {
				// The log is a file on the same disk.
				cfg.Logger = cfg.Logger.WithOptions(zap.Hooks(func(zapcore.Entry) error {
					if ch := hung[n.id-1].Load(); ch != nil {
						<-*ch
					}
					return nil
				}))
				cfg.OnStuck = func(err error) { told.Add(1); t.Log(n.id, err) }
			}
		})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		for _, r := range c.ranges {
			c.leader(r).host.Group(r).TransferLeader(1)
		}
		all := func(cond func(r ids.RangeID) bool) func() bool {
			return func() bool {
				for _, r := range c.ranges {
					if n := c.leader(r); n == nil || !cond(r) {
						return false
					}
				}
				return true
			}
		}
		c.eventually(5*time.Second, "one leader", all(func(r ids.RangeID) bool { return c.leader(r).id == 1 }))
		// Most ranges fall asleep. They have nothing to write now, but would have no leader when they do.
		time.Sleep(2 * time.Second)

		disk := make(chan struct{})
		hung[0].Store(&disk)
		release := sync.OnceFunc(func() { hung[0].Store(nil); close(disk) })
		defer release() // before the nodes are closed, which waits for their disks
		c.propose(c.ranges[0], "lost or not")
		c.eventually(2500*time.Millisecond, "other leaders", all(func(r ids.RangeID) bool { return c.leader(r).id != 1 }))
		for _, r := range c.ranges {
			c.propose(r, "after")
		}
		c.eventually(time.Second, "writes", all(func(r ids.RangeID) bool { return c.acked(r, "after") }))
		if n := c.nodes[0]; told.Load() != 0 || n.host.Stuck() != nil {
			t.Error("a node is given up after some seconds:", n.host.Stuck())
		}
		time.Sleep(stuckAfter + time.Second)
		if n := c.nodes[0]; told.Load() != 1 || n.host.Stuck() == nil {
			t.Errorf("after a minute the host has told %d times that it is stuck: %v", told.Load(), n.host.Stuck())
		}

		release()
		c.eventually(5*time.Second, "all the same", c.converged)
		c.verify()
	})
}

func TestCommitPaceCountsCommitsDuringAWrite(t *testing.T) {
	for _, writing := range []bool{false, true} {
		var p commitPace
		p.observe(&Status{Role: Leader, Last: 5, Commit: 4}, true, 10)
		p.observe(&Status{Role: Leader, Last: 6, Commit: 4}, true, 11)
		p.observe(&Status{Role: Leader, Last: 6, Commit: 5}, writing, 13)
		if at, took := p.at.Load(), p.took.Load(); writing && (at != 13 || took != 3) || !writing && at != 0 {
			t.Errorf("writing %v: committed in tick %d after %d ticks", writing, at, took)
		}
	}
}
