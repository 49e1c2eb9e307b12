package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// wholeRig has seven nodes, of which two will be lost. That costs the range of key its quorum, but not the placement group.
type wholeRig struct {
	*Cluster
	t        *testing.T
	tr       trap
	index    int // of key
	key      string
	survivor int
	lost     []int
	healthy  []string // keys in two other ranges; the first has no replica on the nodes of key
	through  int      // leads the range of healthy[0]
}

func withWholeRig(t *testing.T, test func(*wholeRig)) {
	bubble(t, func(t *testing.T) {
		r := &wholeRig{t: t}
		configure := func(i int, cfg *node.Config) {
			r.tr.configure(i, cfg)
			cfg.Balance.Paused = map[string]bool{"leaders": true, "replicas": true}
		}
		r.Cluster = New(t, Options{Nodes: 7, Splits: 6, Seed: 1, Policy: node.LeadersSpread, NoRelay: AllNodes, Configure: configure})
		mustPut(t, r.Cluster, 1, "warm", "up")
		index, other := r.disjointRanges()
		nodes := r.holders(1, Key(index))
		r.index, r.key, r.survivor, r.lost = index, Key(index), nodes[0], nodes[1:]
		r.healthy, r.through = []string{Key(other)}, r.holders(1, Key(other))[0]
		for i := 0; len(r.healthy) < 2; i++ {
			left := slices.DeleteFunc(r.holders(1, Key(i)), func(n int) bool { return slices.Contains(nodes, n) })
			if len(left) >= 2 && r.RangeOf(i) != r.RangeOf(other) {
				r.healthy = append(r.healthy, Key(i))
			}
		}
		leadKeyOn(r.Cluster, r.healthy[0], r.through)
		leadKeyOn(r.Cluster, r.key, r.lost[0])
		test(r)
	})
}

// settle lasts longer than a follower's claim can be old.
func (r *wholeRig) settle() { time.Sleep(4 * time.Second) }

func (r *wholeRig) loseQuorum() {
	r.lose(r.lost...)
	r.HealNetwork()
	time.Sleep(noticed)
}

// expectRefusal checks that the plan and the recovery are refused for a reason, and that the flag overrules that.
func (r *wholeRig) expectRefusal(reason string) {
	r.t.Helper()
	service, req := r.Node(r.through).Process().Recovery(), &pontoonpb.RecoveryRequest{}
	for _, i := range r.lost {
		req.Lost = append(req.Lost, uint64(r.Node(i).id))
	}
	for _, err := range []error{errorOf(service.RecoveryPlan(r.t.Context(), req)), errorOf(service.RangeRecover(r.t.Context(), req))} {
		r.expectError(err, reason, "Nothing was changed", "--allow-partial-txns", "salvage")
	}
	if report := r.mustRecoverPartial(r.through); report.Interrupted || recoveredRange(report, r.key) == nil {
		r.t.Errorf("with the flag: %v", report)
	}
}

func (r *wholeRig) expectError(err error, parts ...string) {
	r.t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			r.t.Fatalf("got %v, want %q", err, part)
		}
	}
}

// TestRecoverRefusesLostPart: a healthy range has its part of a Txn, and the survivor has never heard of it.
func TestRecoverRefusesLostPart(t *testing.T) {
	withWholeRig(t, func(r *wholeRig) {
		r.cutFrom(r.survivor, r.lost)
		r.must(putAll(r.Cluster, r.through, r.healthy[0], r.key))
		r.settle()
		r.loseQuorum()
		r.expectRefusal("may lack its part")
	})
}

// TestRecoverKeepsHealthyRanges: only single writes follow the survivor's last claim, which it has in a file. Its own last
// write is older than a Txn of other ranges.
func TestRecoverKeepsHealthyRanges(t *testing.T) {
	withWholeRig(t, func(r *wholeRig) {
		r.must(putAll(r.Cluster, r.through, r.healthy[0], r.key))
		r.must(putAll(r.Cluster, r.through, r.healthy...))
		r.settle()
		r.PowerOff(r.survivor)
		mustPut(t, r.Cluster, r.through, r.key+"/lost", "x")
		r.lose(r.lost...)
		r.Restart(r.survivor)
		time.Sleep(noticed)
		kept := mustPut(t, r.Cluster, r.through, r.healthy[0], "kept")
		r.mustRecover(r.through)
		r.awaitAllServe(noticed)
		have, err := r.listAll(r.through)
		if err != nil || have[r.healthy[0]] != kept || have[r.key] == 0 || have[r.key+"/lost"] != 0 {
			r.t.Errorf("%v, %v; want %s at revision %d", have, err, r.healthy[0], kept)
		}
	})
}

// TestRecoverRefusesLostOutcome: only the lost replicas have the Commit, and a healthy range still has the locks.
func TestRecoverRefusesLostOutcome(t *testing.T) {
	withWholeRig(t, func(r *wholeRig) {
		r.settle()
		r.cutFrom(r.survivor, r.lost)
		committed := make(chan struct{})
		r.tr.set("committed", func(int) { r.Partition(r.lost); close(committed) })
		r.wg.Go(func() { _ = putAll(r.Cluster, r.lost[0], r.key, r.healthy[0]) })
		<-committed
		r.loseQuorum()
		r.expectRefusal("in flight")
	})
}

// TestRecoverRefusesDiscardedCommit: the survivor's tail has a Commit that the lost replicas have discarded. They have told
// the healthy participant to abort, so nothing is left there.
func TestRecoverRefusesDiscardedCommit(t *testing.T) {
	withWholeRig(t, func(r *wholeRig) {
		r.strandCommit(&r.tr, r.survivor, r.lost, r.index, r.healthy[0])
		r.Kill(r.survivor) // the coordinator
		r.Eventually(time.Minute, "the participant aborts", func() error { return errorOf(put(r.Cluster, r.through, r.healthy[0], "x")) })
		r.lose(r.lost...)
		r.Restart(r.survivor)
		r.loseQuorum()
		r.expectRefusal("may lack its part")
	})
}

// TestRecoverWhileClientsRetry: attempts that cannot reach the range keep locking a healthy one, but none can commit.
func TestRecoverWhileClientsRetry(t *testing.T) {
	longtest.Skip(t)
	withWholeRig(t, func(r *wholeRig) {
		r.settle()
		r.loseQuorum()
		r.wg.Go(func() {
			for putAll(r.Cluster, r.through, r.key, r.healthy[0]) != nil && r.t.Context().Err() == nil {
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(10 * time.Millisecond)
		r.mustRecover(r.through)
	})
}

// TestRecoverChecksAfterFence: a Txn commits between the first check and the second.
func TestRecoverChecksAfterFence(t *testing.T) {
	withWholeRig(t, func(r *wholeRig) {
		r.settle()
		r.loseQuorum()
		r.SlowDisk(r.survivor, 2*time.Second) // it stores the fence last
		done := make(chan error, 1)
		go func() { done <- errorOf(r.tryRecover(r.t.Context(), r.through)) }()
		coordinator := r.Node(r.through).Process().Recovery().(interface{ Unfinished() bool })
		for len(done) == 0 && !coordinator.Unfinished() {
			time.Sleep(time.Millisecond)
		}
		r.must(putAll(r.Cluster, r.through, r.healthy...))
		r.SlowDisk(r.survivor, 0)
		r.expectError(<-done, "already removed", "--allow-partial-txns")
		if report := r.mustRecoverPartial(r.through); !report.Interrupted || recoveredRange(report, r.key) == nil {
			r.t.Errorf("with the flag: %v", report)
		}
	})
}

// TestRecoverResumesAfterCheck: the Txns that healthy ranges commit during an interruption do not stop the next run.
func TestRecoverResumesAfterCheck(t *testing.T) {
	longtest.Skip(t)
	withWholeRig(t, func(r *wholeRig) {
		r.settle()
		r.loseQuorum()
		r.SlowDisk(r.survivor, 200*time.Millisecond)
		compacted := func() bool { // that step follows the check
			return errorOf(r.Node(r.through).KV().Range(r.t.Context(), &pb.RangeRequest{Key: []byte(r.healthy[0]), Revision: 1})) != nil
		}
		r.interruptRecovery(r.through, &pontoonpb.RecoveryRequest{}, compacted, r.through, r.survivor)
		r.SlowDisk(r.survivor, 0)
		r.AwaitReady(time.Minute)
		time.Sleep(noticed)
		r.must(putAll(r.Cluster, r.through, r.healthy...))
		if report := r.mustRecover(r.through); !report.Interrupted || recoveredRange(report, r.key) == nil {
			r.t.Errorf("the schedule went differently: %v", report)
		}
	})
}

// TestRecoverOneOfTwo: the survivor was in every quorum, so it needs no claims.
func TestRecoverOneOfTwo(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 2, Replicas: 2, Splits: 2})
		c.must(putAll(c, 1, Key(0), Key(Keys-1)))
		time.Sleep(50 * time.Millisecond) // for the Resolve
		c.lose(2)
		time.Sleep(noticed)
		c.mustRecover(1)
		c.awaitAllServe(noticed)
		if have, err := c.listAll(1); err != nil || have[Key(0)] == 0 || have[Key(0)] != have[Key(Keys-1)] {
			t.Errorf("%v, %v", have, err)
		}
	})
}

// TestRecoverDistrustsOldDisk: the claims of a range count for nothing once it has a replica on a refused disk.
func TestRecoverDistrustsOldDisk(t *testing.T) {
	fleetTest(t, "after a Txn", Options{Nodes: 3, Replicas: 3}, func(f *fleet) {
		f.logs.genuine.Store(false)
		f.must(putAll(f.Cluster, 1, Key(0), Key(Keys-1)))
		time.Sleep(2 * time.Second)
		refused := f.Node(1)
		f.Kill(2)
		f.expectServing(refused)
		old := refused.image(100)
		mustPut(t, f.Cluster, 1, "lost", "x")
		time.Sleep(time.Second)
		f.Kill(1)
		refused.setDisk(old)
		f.restartIfExited(refused)
		f.expectNoWrites(refused)
		f.lose(3)
		f.restartIfExited(refused)
		f.Restart(2)
		time.Sleep(noticed)
		if _, err := f.tryRecover(f.t.Context(), 2); err == nil || !strings.Contains(err.Error(), "old copy of a disk") {
			f.t.Errorf("got %v, want a refusal", err)
		}
		f.mustRecoverPartial(2)
	})
}
