package multiraft

import (
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

const replayDiskBytes = 1 << 30

// refusedReplay is a cluster with one range, in which a follower has no space for the log that it has missed.
type refusedReplay struct {
	*cluster
	r                  ids.RangeID
	first, other, full *testNode // the leader, and the followers

	free      atomic.Uint64 // on the disk of full
	slowDisk  atomic.Uint64 // a node whose syncs are slow
	forQuorum atomic.Bool   // a leader has said that quorum depends on the replay
}

func newRefusedReplay(t *testing.T) *refusedReplay {
	c := &refusedReplay{}
	c.cluster = newClusterWith(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond}, c.configure)
	t.Cleanup(c.close)
	c.eventually(5*time.Second, "a leader", c.allLed)
	c.r = c.ranges[0]
	c.first = c.leader(c.r)
	c.full = c.nodes[c.first.id%3]
	c.other = c.nodes[(c.first.id+1)%3]

	ballast := make([]byte, 8<<20) // so that no snapshot replaces the log
	_, _ = rand.Read(ballast)
	c.ballast.Store(&ballast)
	c.write(32, 1)
	c.ballast.Store(nil)
	if err := errors.Join(c.first.engine.Flush(), c.other.engine.Flush()); err != nil {
		t.Fatal(err)
	}

	c.full.crash()
	c.write(100, 16<<10)
	c.full.diskFree = func() (uint64, uint64, error) { return c.free.Load(), replayDiskBytes, nil }
	c.full.restart()
	c.eventually(5*time.Second, "a refusal", func() bool { return len(c.full.host.Refusals()) > 0 })
	return c
}

func (c *refusedReplay) configure(n *testNode) {
	n.adjust = func(cfg *Config) {
		cfg.SnapshotBytes = func(ids.RangeID) int64 { return replayDiskBytes } // so that the log is kept
	}
	n.syncDelay = func() {
		if c.slowDisk.Load() == uint64(n.id) {
			time.Sleep(200 * time.Millisecond)
		}
	}
	n.wrap = func(net transport.Transport) transport.Transport {
		return &tap{net, func(m *raftpb.Message, _ ids.RangeID) {
			if replay, _ := snapshot.DecodeReplay(m.GetContext()); m.GetType() == raftpb.MsgApp && replay.ForQuorum {
				c.forQuorum.Store(true)
			}
		}}
	}
}

func (c *refusedReplay) write(entries, bytes int) {
	for range entries {
		c.propose(c.r, strings.Repeat("x", bytes))
		time.Sleep(20 * time.Millisecond)
	}
}

// TestNewLeaderSparesReserve: a replay may use the reserve when the other follower has failed, but not merely because
// that one has yet to answer a new leader.
func TestNewLeaderSparesReserve(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		c := newRefusedReplay(t)
		c.slowDisk.Store(uint64(c.first.id))
		c.first.host.Group(c.r).TransferLeader(ids.ReplicaID(c.other.id))
		c.eventually(5*time.Second, "a new leader", func() bool { return c.leader(c.r) == c.other })
		time.Sleep(2 * time.Second)
		if c.forQuorum.Load() {
			t.Error("the replay was marked as needed for quorum")
		}
		c.first.crash()
		c.eventually(5*time.Second, "the replay is needed for quorum", c.forQuorum.Load)
	})
}

// TestPausedReplay: a refused replay is retried after an election timeout. Meanwhile the leader neither sends it nor
// reads it, however many heartbeats its reads cause. It resumes when there is space.
func TestPausedReplay(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		const reads = 200
		c := newRefusedReplay(t)
		group, m := c.first.host.Group(c.r), c.first.machines[c.r]

		var before, after runtime.MemStats
		dropped := count(c.full.host.metrics.droppedFull)
		runtime.ReadMemStats(&before)
		for i := range reads {
			m.read(group, fmt.Sprint(i))
			time.Sleep(10 * time.Millisecond)
		}
		runtime.ReadMemStats(&after)
		if !m.answered(fmt.Sprint(reads - 1)) {
			t.Error("the last read has no answer")
		}
		if retries := count(c.full.host.metrics.droppedFull) - dropped; retries < 1 || retries > reads/20 {
			t.Errorf("the leader has retried %v times in two election timeouts", retries)
		}
		perRead := (after.TotalAlloc - before.TotalAlloc) / reads
		if perRead > 256<<10 {
			t.Errorf("each read has allocated %d bytes, as if the leader had loaded a whole append", perRead)
		}

		c.free.Store(replayDiskBytes)
		c.eventually(5*time.Second, "the follower catches up", c.converged)
		if refusals := c.full.host.Refusals(); len(refusals) > 0 {
			t.Errorf("the refusals are still %+v", refusals)
		}
		c.verify()
	})
}
