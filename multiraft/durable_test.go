package multiraft

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// slow delays every sync of matching files. It must not match files that Pebble syncs under a lock. In a
// bubble of virtual time, no goroutine may wait for a lock while its holder sleeps.
func slow(fs vfs.FS, part string, delay time.Duration) vfs.FS {
	return onSync(fs, part, func() { time.Sleep(delay) })
}

// onSync calls f before every sync of matching files.
func onSync(fs vfs.FS, part string, f func()) vfs.FS {
	return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch op.Kind {
		case errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
			if strings.Contains(op.Path, part) {
				f()
			}
		}
		return nil
	}))
}

// tap sees every message of a node at the moment it is sent.
type tap struct {
	transport.Transport
	see func(m *raftpb.Message, r ids.RangeID)
}

func (t *tap) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	for _, m := range msgs {
		if isNote(m.GetMessage()) {
			continue
		}
		if decoded, err := decodeMessage(m.GetMessage()); err == nil {
			t.see(decoded, ids.RangeID(m.GetRangeId()))
		}
	}
	return t.Transport.SendRaft(to, msgs)
}

// TestSaysOnlyWhatIsDurable simulates a power failure whenever a node grants a vote or acknowledges entries.
// The vote or the entries must then be on its disk, although a sync takes longer than a message.
func TestSaysOnlyWhatIsDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			mu             sync.Mutex
			votes, appends int
		)
		c := newClusterWith(t, 3, 4, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.disk = func(fs vfs.FS) vfs.FS { return slow(fs, ".log", 7*time.Millisecond) }
			n.wrap = func(net transport.Transport) transport.Transport {
				return &tap{net, func(m *raftpb.Message, r ids.RangeID) {
					if m.GetReject() || m.GetType() != raftpb.MsgVoteResp && m.GetType() != raftpb.MsgAppResp {
						return
					}
					mu.Lock()
					defer mu.Unlock()
					if m.GetType() == raftpb.MsgVoteResp {
						votes++
					} else if appends++; appends%5 != 0 {
						return // each check takes some milliseconds
					}
					s := n.onDisk(r)
					if s.HardState.GetTerm() < m.GetTerm() {
						t.Errorf("node %v says %v, its disk is at term %d", n.id, m, s.HardState.GetTerm())
					}
					if m.GetType() == raftpb.MsgVoteResp && s.HardState.GetTerm() == m.GetTerm() && s.HardState.GetVote() != m.GetTo() {
						t.Errorf("node %v says %v, its disk has a vote for %d", n.id, m, s.HardState.GetVote())
					}
					if m.GetType() == raftpb.MsgAppResp && s.Last < m.GetIndex() {
						t.Errorf("node %v says %v, the log on its disk ends at %d", n.id, m, s.Last)
					}
				}}
			}
		})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		for i := range 60 {
			for _, r := range c.ranges {
				c.propose(r, fmt.Sprint(i))
			}
			time.Sleep(3 * time.Millisecond)
			if i%15 == 14 {
				for _, r := range c.ranges {
					c.leader(r).host.Group(r).TransferLeader(ids.ReplicaID(1 + i/15%3))
				}
				c.eventually(5*time.Second, "leaders", c.allLed)
			}
		}
		c.eventually(5*time.Second, "all the same", c.converged)
		c.verify()
		if votes < 10 || appends < 100 {
			t.Errorf("saw only %d votes and %d acknowledgements", votes, appends)
		}
	})
}

// onDisk reads the state of a replica that would be left after a power failure now.
func (n *testNode) onDisk(r ids.RangeID) storage.RangeState {
	n.c.t.Helper()
	clone := n.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 0})
	e, err := storage.Open(storage.Config{Dir: "data", FS: clone, CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	if err != nil {
		n.c.t.Fatal(err)
	}
	s, ok, err := e.Range(r)
	if err != nil || !ok {
		n.c.t.Fatal(ok, err)
	}
	if err := e.Close(); err != nil {
		n.c.t.Error(err)
	}
	return s
}

// TestSlowFollowerNeedsNoSnapshot: the log is kept for a live follower that is further behind than the log
// usually reaches.
func TestSlowFollowerNeedsNoSnapshot(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		slow := c.nodes[0]
		if slow == c.leader(r) {
			slow = c.nodes[1]
		}
		c.net.Cut(c.leader(r).id, slow.id)
		data := string(make([]byte, 64<<10))
		for i := range 160 { // 10 MiB in 800 ms
			c.propose(r, fmt.Sprint(i)+data)
			time.Sleep(5 * time.Millisecond)
		}
		c.net.HealAll()
		c.eventually(5*time.Second, "caught up", c.converged)
		c.verify()
		slow.inspect(r, func(_ *Group, m *machine) {
			if m.restored > 0 {
				t.Error("a snapshot was sent to a follower that was 800 ms behind")
			}
		})
	})
}

// TestDistantFollowerNeedsNoSnapshot writes faster than a follower receives. The follower answers all the
// time.
func TestDistantFollowerNeedsNoSnapshot(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		leader := c.leader(r)
		distant := c.nodes[int(leader.id)%3]
		c.net.SetDelay(leader.id, distant.id, 500*time.Millisecond, 0)
		data := string(make([]byte, 64<<10))
		for i := range 400 { // 25 MiB in 2 s; 4 MiB are under way at most
			c.propose(r, fmt.Sprint(i)+data)
			time.Sleep(5 * time.Millisecond)
		}
		c.eventually(20*time.Second, "caught up", c.converged)
		c.verify()
		distant.inspect(r, func(_ *Group, m *machine) {
			if m.restored > 0 {
				t.Errorf("%d snapshots were sent to a follower that lives, and was at most 25 MiB behind", m.restored)
			}
		})
	})
}

// TestAskedLeaderKeepsLog asks a leader, just before most ticks, whether it is there. The leader answers with
// a tick of raft. From time to time, such a tick makes raft treat the followers as dead until they answer.
// Their log must still be kept.
func TestAskedLeaderKeepsLog(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("moves hundreds of megabytes, which is slow under the race detector")
	}
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		leader := c.leader(r)
		distant := c.nodes[int(leader.id)%3]
		c.net.SetDelay(leader.id, distant.id, 500*time.Millisecond, 0)
		over := make(chan struct{})
		go func() {
			for i := 1; ; i++ {
				const tick = 100 * time.Millisecond
				time.Sleep(tick - (time.Since(begun)+time.Millisecond)%tick)
				select {
				case <-over:
					return
				default:
				}
				if i%11 != 0 { // raft counts ticks, so this skips a different one each time
					leader.host.Group(r).Wake()
				}
			}
		}()
		data := string(make([]byte, 64<<10))
		for i := range 600 { // as above
			c.propose(r, fmt.Sprint(i)+data)
			time.Sleep(5 * time.Millisecond)
		}
		close(over)
		c.eventually(20*time.Second, "caught up", c.converged)
		c.verify()
		distant.inspect(r, func(_ *Group, m *machine) {
			if m.restored > 0 {
				t.Errorf("%d snapshots were sent to a follower that lives", m.restored)
			}
		})
	})
}
