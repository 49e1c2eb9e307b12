package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// interruptRecovery starts a recovery, and cuts the power of nodes as soon as a condition holds.
func (c *Cluster) interruptRecovery(through int, req *pontoonpb.RecoveryRequest, when func() bool, victims ...int) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- errorOf(c.recoverWith(ctx, through, req)) }()
	for len(done) == 0 && !when() {
		time.Sleep(100 * time.Microsecond)
	}
	for _, i := range victims {
		c.PowerOff(i)
	}
	cancel()
	c.Logf("interrupted: %v", <-done)
	for _, i := range victims {
		c.Restart(i)
	}
}

// TestRecoverRemembersReplay: the survivor's tail removes the lost replica, so the replay alone restores a quorum.
// The range must not serve before it is rebuilt, and a resumed recovery must still rebuild it.
func TestRecoverRemembersReplay(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 7, Splits: 6, Seed: 1, Policy: node.LeadersSpread, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"leaders": true, "replicas": true, "repair": true}
		}})
		mustPut(t, c, 1, "warm", "up")
		k, _ := c.disjointRanges()
		key, nodes := Key(k), c.holders(1, Key(k))
		survivor, lost := nodes[0], nodes[1:]
		c.Transfer(RangeID(c.RangeOf(k)), survivor)
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		c.must(removeReplica(ctx, c, survivor, key, lost[0]))
		time.Sleep(time.Second)
		c.Cut(survivor, lost[1])
		soon, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
		defer cancel()
		if removeReplica(soon, c, survivor, key, lost[1]) == nil {
			t.Fatal("committed without a quorum")
		}
		c.lose(lost[1])
		time.Sleep(noticed)
		other := c.Sequencer()
		d, err := c.Node(survivor).Process().RangeOf(context.Background(), []byte(key))
		c.must(err)
		c.interruptRecovery(other, &pontoonpb.RecoveryRequest{}, func() bool {
			for _, s := range c.Node(survivor).Process().Statuses() {
				if s.Descriptor.ID == d.ID && len(s.Descriptor.Replicas) == 1 {
					return true
				}
			}
			return false
		}, survivor, other)
		c.AwaitReady(time.Minute)
		time.Sleep(noticed)
		if _, err := put(c, survivor, key, "too early"); err == nil {
			t.Error("the range serves before it is rebuilt")
		}
		if report := c.mustRecover(other); !report.Interrupted || recoveredRange(report, key) == nil {
			t.Fatalf("%s was not rebuilt: %v", key, report)
		}
		c.awaitAllServe(noticed)
	})
}

// TestRecoverDoomsAllReplicas: the replay restores a quorum of two nodes, and the recovery is interrupted. Whichever of
// them leads, the range must not serve before it is rebuilt.
func TestRecoverDoomsAllReplicas(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 7, Splits: 6, Seed: 1, Policy: node.LeadersSpread, NoRelay: AllNodes, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"leaders": true, "replicas": true, "repair": true, "finish": true}
		}})
		mustPut(t, c, 1, "warm", "up")
		k, o := c.disjointRanges()
		key, nodes, r := Key(k), c.holders(1, Key(k)), RangeID(c.RangeOf(k))
		s, x, l1, l2 := nodes[0], nodes[1], nodes[2], 0
		for _, i := range c.holders(1, Key(o)) {
			if i != c.Sequencer() {
				l2 = i
			}
		}
		c.Transfer(r, s)
		time.Sleep(time.Second)
		change := func(d time.Duration, req *pontoonpb.ChangeReplicasRequest) error {
			ctx, cancel := context.WithTimeout(context.Background(), d)
			defer cancel()
			return errorOf(c.Node(s).Process().ChangeReplicas(ctx, []byte(key), req))
		}
		c.must(change(3*time.Second, &pontoonpb.ChangeReplicasRequest{Add: uint64(c.Node(l2).id)}))
		time.Sleep(3 * time.Second)
		c.must(change(3*time.Second, &pontoonpb.ChangeReplicasRequest{Promote: []uint64{uint64(c.Node(l2).id)}}))
		time.Sleep(time.Second)
		c.Cut(s, l1)
		c.Cut(s, l2)
		if change(300*time.Millisecond, &pontoonpb.ChangeReplicasRequest{Remove: []uint64{uint64(c.Node(l2).id)}}) == nil {
			t.Fatal("committed without a quorum")
		}
		c.lose(l1, l2)
		time.Sleep(noticed)
		coordinator := c.Sequencer()
		c.interruptRecovery(coordinator, &pontoonpb.RecoveryRequest{}, func() bool {
			for _, i := range []int{s, x} {
				for _, st := range c.Node(i).Process().Statuses() {
					if st.Descriptor.ID == r && len(st.Descriptor.Replicas) == 3 {
						return true
					}
				}
			}
			return false
		}, coordinator)
		for round := range 4 {
			time.Sleep(noticed)
			if _, err := put(c, x, key, "too early"); err == nil {
				t.Errorf("round %d: the range serves before it is rebuilt, led by %d (survivors %d, %d)", round, c.Leader(r), s, x)
				break
			}
			if l := c.Leader(r); l != 0 {
				c.Kill(l)
				time.Sleep(2 * time.Second)
				c.Restart(l)
			}
		}
		time.Sleep(time.Second) // a restarted node is unreachable until its identity check has ended
		if report := c.mustRecover(coordinator); !report.Interrupted || recoveredRange(report, key) == nil {
			t.Fatalf("%s was not rebuilt: %v", key, report)
		}
		mustPut(t, c, x, key, "rebuilt")
	})
}

// TestRecoverAllSurvivorsRestart cuts the power of all survivors at a random point of a recovery.
func TestRecoverAllSurvivorsRestart(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Nodes: 5, Seed: seed, Configure: atFiveReplicas})
		c.Eventually(time.Minute, "five replicas", func() error { return c.Settled(1, 5) })
		mustPut(t, c, 1, Key(0), "kept")
		time.Sleep(time.Second)
		c.lose(3, 4, 5)
		time.Sleep(noticed)
		rng := rand.New(rand.NewPCG(seed, 11))
		at := time.Now().Add(time.Duration(rng.IntN(1<<(12+rng.IntN(8)))) * time.Microsecond)
		c.interruptRecovery(1, &pontoonpb.RecoveryRequest{}, func() bool { return time.Now().After(at) }, 1, 2)
		time.Sleep(2 * noticed)
		c.mustRecover(1 + rng.IntN(2))
		c.AwaitReady(time.Minute)
		c.awaitAllServe(noticed)
		if v, err := get(c, 2, Key(0)); v != "kept" {
			t.Errorf("%q, %v", v, err)
		}
	})
}

// TestRecoveredAnchorAndWatchers: a replayed anchor commits below a revision that watchers have passed. Those of the
// transaction's keys are canceled on every node, and the participant rejects reads of its earlier history, which
// would skip the write.
func TestRecoveredAnchorAndWatchers(t *testing.T) {
	bubble(t, testReplayedCommit)
}

func testReplayedCommit(t *testing.T) {
	tr := &trap{}
	c := New(t, Options{Nodes: 7, Splits: 6, Seed: 1, Policy: node.LeadersSpread, NoRelay: AllNodes,
		Configure: func(i int, cfg *node.Config) {
			tr.configure(i, cfg)
			cfg.Balance.Paused = map[string]bool{"leaders": true, "replicas": true}
		}})
	mustPut(t, c, 1, "warm", "up")
	anchor, other := c.disjointRanges()
	nodes, healthy := c.holders(1, Key(anchor)), c.holders(1, Key(other))
	survivor, lost, key := nodes[0], nodes[1:], Key(other)+"/txn"
	span := history.Span{Key: Key(other), End: Key(other) + "0"}
	var affected []*single
	for i := 1; i <= 7; i++ {
		if !slices.Contains(nodes, i) {
			affected = append(affected, watchOne(c, i, span, 0))
		}
	}
	beside := watchOne(c, healthy[0], history.Span{Key: Key(other) + "/later", End: Key(other) + "/m"}, 0)
	c.strandCommit(tr, survivor, lost, anchor, key)
	later := mustPut(t, c, healthy[0], Key(other)+"/later", "x")
	for _, w := range affected {
		w.awaits(c, noticed, later)
	}
	c.lose(lost...)
	c.HealNetwork()
	time.Sleep(noticed)
	report := c.mustRecoverPartial(healthy[0])
	time.Sleep(500 * time.Millisecond) // less than garbage collection takes to follow a compaction
	for _, s := range c.Node(healthy[0]).Process().Statuses() {
		if s.Descriptor.ID == RangeID(c.RangeOf(other)) && int64(s.GCFloor) < report.Compacted {
			t.Errorf("the participant has kept its history from revision %d: %v", s.GCFloor, report)
		}
	}
	time.Sleep(noticed)
	have, err := c.listAll(healthy[0])
	if c.must(err); have[key] != have[Key(anchor)+"/txn"] {
		t.Fatalf("half a transaction: %v", have)
	} else if have[key] == 0 || have[key] > later {
		t.Fatalf("the Commit was not replayed below revision %d: %v", later, have)
	}
	for _, w := range affected {
		w.awaitCompacted(c)
	}
	beside.awaits(c, noticed, mustPut(t, c, healthy[0], Key(other)+"/later", "y"))
}

// disjointRanges returns the indexes of two keys whose ranges have no node in common. The nodes of the first have
// neither the system range nor the sequencer.
func (c *Cluster) disjointRanges() (first, second int) {
	overlap := func(a, b []int) bool {
		return slices.ContainsFunc(a, func(n int) bool { return slices.Contains(b, n) })
	}
	spared := append(c.holders(1, ""), c.Sequencer())
	for i := range Keys {
		nodes := c.holders(1, Key(i))
		for j := 0; j < Keys && !overlap(nodes, spared); j++ {
			if !overlap(nodes, c.holders(1, Key(j))) {
				return i, j
			}
		}
	}
	c.must(fmt.Errorf("no two of %d keys are on different nodes", Keys))
	return 0, 0
}
