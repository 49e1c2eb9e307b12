package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// replicaStopper stops a replica at the end of its next turn, as a panic of the Raft library does.
type replicaStopper struct {
	doomed [6]atomic.Uint64 // a range for each node
	voters [6]sync.Map      // for each node, how many voters its replicas know of, by range
}

func (s *replicaStopper) configure(i int, cfg *node.Config) {
	trace := cfg.RaftTrace
	cfg.RaftTrace = func(e rafttrace.Event) {
		if e.Point == rafttrace.BeforeSend && s.doomed[i].CompareAndSwap(uint64(e.Range.ID), 0) {
			panic("injected replica failure")
		}
		if e.Point == rafttrace.BeforeSend {
			s.voters[i].Store(e.Range.ID, e.Range.Voters())
		}
		if trace != nil {
			trace(e)
		}
	}
}

// stop gives the replica a turn that does not wake its group.
func (s *replicaStopper) stop(c *Cluster, i int, r ids.RangeID) {
	s.doomed[i].Store(uint64(r))
	c.Node(i).Process().Transfer(r, c.Node(i).id)
	for s.doomed[i].Load() != 0 {
		time.Sleep(10 * time.Millisecond)
	}
}

// awaitTolerance waits until status has a tolerance and a kind of problem, or no problem if kind is empty.
func awaitTolerance(c *Cluster, through int, tolerance uint32, kind string) {
	c.Eventually(time.Minute, "status matches the replicas", func() error {
		o, err := c.Node(through).Process().Admin().Overview(auth.AsNode(context.Background()), &pontoonpb.OverviewRequest{})
		if err != nil {
			return err
		}
		found := slices.ContainsFunc(o.Problems, func(p *pontoonpb.Problem) bool { return p.Kind == kind })
		if o.MayFail != tolerance || !found && (kind != "" || len(o.Problems) > 0) {
			return fmt.Errorf("tolerates %d, with the problems %v", o.MayFail, o.Problems)
		}
		return nil
	})
}

func pauseRepair(c *Cluster, through int, paused bool) {
	value := fmt.Appendf(nil, `{"paused":{"repair":%v}}`, paused)
	c.must(c.Node(through).Process().PutSetting(context.Background(), "balance", value))
}

// TestReplicaStops: status reports a stopped replica, its node keeps serving, and repair needs no spare node.
func TestReplicaStops(t *testing.T) {
	for name, tc := range map[string]struct {
		r     ids.RangeID
		leads bool
	}{
		"follower": {RangeID(0), false}, "leader": {RangeID(0), true},
		"placement follower": {ids.PlacementRange, false}, "sequencer": {ids.PlacementRange, true},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				var stopper replicaStopper
				c := New(t, Options{Seed: seed, Splits: -1, Configure: stopper.configure})
				mustPut(t, c, 1, "k", "0")
				pauseRepair(c, 1, true)
				time.Sleep(3 * time.Second)
				victim := c.Sequencer()
				if tc.r != ids.PlacementRange {
					victim = c.Leader(tc.r)
				}
				if !tc.leads {
					victim = victim%3 + 1
				}
				other := victim%3 + 1
				cli := c.Client(victim, nil)
				defer cli.Close()
				expect := watchThrough(t, cli, "k")
				stopper.stop(c, victim, tc.r)
				awaitTolerance(c, other, 0, "replica-stopped")
				mustPut(t, c, victim, "k", "1")
				expect("1")
				if v, err := get(c, victim, "k"); v != "1" {
					t.Fatalf("get: %q, %v", v, err)
				}
				pauseRepair(c, other, false)
				awaitTolerance(c, other, 1, "")
				awaitReconciled(c, other, 10*time.Second)
				// Status follows the leader, which applies the promotion one message before the followers learn of its commit.
				// "The range is unavailable" if the leader fails in between.
				c.Eventually(time.Second, "the followers know of the promotion", func() error {
					for i := 1; i <= c.Size(); i++ {
						if n, _ := stopper.voters[i].Load(tc.r); n != c.Size() {
							return fmt.Errorf("node %d knows of %v voters", i, n)
						}
					}
					return nil
				})
				c.Kill(other)
				time.Sleep(5 * time.Second)
				mustPut(t, c, victim, "k", "2")
			})
		})
	}
}

// TestSleepingLeaderStops: the followers have no election timer, and no client request wakes them.
func TestSleepingLeaderStops(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		var stopper replicaStopper
		c := New(t, Options{Seed: seed, Nodes: 4, Splits: -1, Configure: stopper.configure})
		time.Sleep(5 * time.Second)
		stopper.stop(c, c.Leader(RangeID(0)), RangeID(0))
		awaitReconciled(c, 1, 30*time.Second)
	})
}

// TestPutWakesFollowerOfStoppedLeader: the node's own replica sleeps, and keeps naming the leader that has stopped.
func TestPutWakesFollowerOfStoppedLeader(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		var stopper replicaStopper
		c := New(t, Options{Seed: seed, Splits: -1, Configure: stopper.configure})
		mustPut(t, c, 1, "k", "0")
		pauseRepair(c, 1, true)
		time.Sleep(5 * time.Second)
		victim := c.Leader(RangeID(0))
		stopper.stop(c, victim, RangeID(0))
		mustPut(t, c, victim%3+1, "k", "1")
	})
}

// TestRemovalCountsStoppedReplica: an unreachable member may be all that can give a range its quorum back.
func TestRemovalCountsStoppedReplica(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		var stopper replicaStopper
		c := New(t, Options{Seed: seed, Splits: -1, Configure: stopper.configure})
		mustPut(t, c, 1, "k", "0")
		c.Kill(3)
		stopper.stop(c, 2, RangeID(0))
		awaitTolerance(c, 1, 0, "range-no-majority")
		if err := c.Node(1).Process().RemoveMember(t.Context(), c.Node(3).id); err == nil || !strings.Contains(err.Error(), "no quorum") {
			t.Fatalf("member remove: %v", err)
		}
		c.Restart(3)
		awaitTolerance(c, 1, 1, "")
	})
}

// withoutMarks is a transport that removes from greetings what would reveal a rollback.
type withoutMarks struct{ node.PeerTransport }

func (w withoutMarks) Handle(m transport.Method, h transport.Handler) {
	if m != transport.MethodGreet {
		w.PeerTransport.Handle(m, h)
		return
	}
	strip := func(encoded []byte) []byte {
		g := &pontoonpb.Greeting{}
		_ = proto.Unmarshal(encoded, g) // a node has encoded it
		g.Disk, g.Remembered = 0, nil
		encoded, _ = proto.Marshal(g)
		return encoded
	}
	w.PeerTransport.Handle(m, func(from ids.NodeID, request []byte, reply func([]byte, error)) {
		h(from, strip(request), func(response []byte, err error) { reply(strip(response), err) })
	})
}

// TestRevertedDiskLacksReplica: a volume snapshot predates a split. The leader of the new range believes that the node
// has its whole log, so it never sends a snapshot. This is the second line of defense, for a rollback that no peer notices.
func TestRevertedDiskLacksReplica(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.RepairAfter = 20 * time.Second
			open := cfg.Transport
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				p.Handshake = nil
				direct, err := open(p)
				return withoutMarks{direct}, err
			}
		}})
		time.Sleep(3 * time.Second)
		leader := c.Leader(RangeID(0))
		n := c.Node(leader%3 + 1)
		old := n.disk().CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(seed, 1))})
		c.must(errorOf(c.Node(leader).Process().Split(t.Context(), []byte("m"))))
		mustPut(t, c, leader, "z", "1")
		time.Sleep(time.Second)
		n.Kill()
		n.fs = old
		n.Restart()
		awaitTolerance(c, leader, 0, "replica-missing")
		if v, err := get(c, n.index, "z"); v != "1" {
			t.Fatalf("get through the node that lacks the replica: %q, %v", v, err)
		}
		awaitTolerance(c, leader, 1, "")
		awaitReconciled(c, leader, 10*time.Second)
	})
}
