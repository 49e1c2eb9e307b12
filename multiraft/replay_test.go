package multiraft

import (
	"crypto/rand"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestPausedReplay: a refused replay is retried after an election timeout. Meanwhile the leader neither sends it nor
// reads it, however many heartbeats its reads cause. It resumes when there is space.
func TestPausedReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity, reads = 1 << 30, 200
		c := newClusterWith(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.adjust = func(cfg *Config) { cfg.SnapshotBytes = func(ids.RangeID) int64 { return capacity } } // so that the log is kept
		})
		defer c.close()
		c.eventually(5*time.Second, "a leader", c.allLed)
		r := c.ranges[0]
		leader := c.leader(r)
		group, m := leader.host.Group(r), leader.machines[r]
		// A large range keeps a snapshot from replacing the log.
		ballast := make([]byte, 8<<20)
		_, _ = rand.Read(ballast)
		c.ballast.Store(&ballast)
		for range 32 {
			c.propose(r, "x")
			time.Sleep(20 * time.Millisecond)
		}
		c.ballast.Store(nil)
		if err := leader.engine.Flush(); err != nil {
			t.Fatal(err)
		}
		full := c.nodes[leader.id%3]
		full.crash()
		for range 100 {
			c.propose(r, strings.Repeat("x", 16<<10))
			time.Sleep(10 * time.Millisecond)
		}
		var free atomic.Uint64
		full.diskFree = func() (uint64, uint64, error) { return free.Load(), capacity, nil }
		full.restart()
		c.eventually(5*time.Second, "a refusal", func() bool { return len(full.host.Refusals()) > 0 })

		var before, after runtime.MemStats
		dropped := count(full.host.metrics.droppedFull)
		runtime.ReadMemStats(&before)
		for i := range reads {
			m.read(group, fmt.Sprint(i))
			time.Sleep(10 * time.Millisecond)
		}
		runtime.ReadMemStats(&after)
		if !m.answered(fmt.Sprint(reads - 1)) {
			t.Error("the last read has no answer")
		}
		if retries := count(full.host.metrics.droppedFull) - dropped; retries < 1 || retries > reads/20 {
			t.Errorf("the leader has retried %v times in two election timeouts", retries)
		}
		perRead := (after.TotalAlloc - before.TotalAlloc) / reads
		if perRead > 256<<10 {
			t.Errorf("each read has allocated %d bytes, as if the leader had loaded a whole append", perRead)
		}

		free.Store(capacity)
		c.eventually(5*time.Second, "the follower catches up", c.converged)
		if refusals := full.host.Refusals(); len(refusals) > 0 {
			t.Errorf("the refusals are still %+v", refusals)
		}
		c.verify()
	})
}
