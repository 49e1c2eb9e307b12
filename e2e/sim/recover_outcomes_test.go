package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// outcomeRig has three nodes. Node 1 coordinates a batch of two transactions without a common range.
type outcomeRig struct {
	*Cluster
	t     *testing.T
	tr    trap
	keys  []string // of the batch, each in another range
	acked atomic.Int32
}

func withOutcomeRig(t *testing.T, sequencer int, test func(*outcomeRig)) {
	bubble(t, func(t *testing.T) {
		r := &outcomeRig{t: t}
		r.Cluster = New(t, Options{Seed: 1, Splits: 3, NoRelay: AllNodes, Configure: func(i int, cfg *node.Config) {
			r.tr.configure(i, cfg)
			manualPlacement(i, cfg)
		}})
		for i := range Keys {
			if r.RangeOf(i) == len(r.keys) {
				r.keys = append(r.keys, Key(i))
				leadKeyOn(r.Cluster, Key(i), 1)
			}
		}
		r.Eventually(10*time.Minute, "the sequencer moves", func() error {
			at := r.Sequencer()
			if at == sequencer {
				return nil
			}
			heal := r.PartitionPlacement(max(at, 1))
			time.Sleep(noticed)
			heal()
			time.Sleep(3 * time.Second)
			return fmt.Errorf("it was on node %d", at)
		})
		r.must(putAll(r.Cluster, 1, r.keys...))
		time.Sleep(noticed) // node 1 learns from the reply to a report that it may form such batches
		test(r)
	})
}

// value is large enough to be staged.
func (*outcomeRig) value(key string) string { return key + strings.Repeat("v", 2<<10) }

// runTo starts the batch, and stops it at a point until proceed is called.
func (r *outcomeRig) runTo(point string) (proceed func()) {
	held, release := context.WithCancel(r.t.Context())
	reached := make(chan struct{})
	r.tr.set("committed", func(int) { // both members queue behind this transaction
		for pair := range slices.Chunk(r.keys, 2) {
			r.wg.Go(func() {
				req := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(pair[0], r.value(pair[0])), opPut(pair[1], r.value(pair[1]))}}
				if _, err := r.Node(1).KV().Txn(r.t.Context(), req); err == nil {
					r.acked.Add(1)
				}
			})
		}
		time.Sleep(20 * time.Millisecond)
		r.tr.set(point, func(int) { close(reached); <-held.Done() })
	})
	r.must(putAll(r.Cluster, 1, r.keys...))
	<-reached
	time.Sleep(20 * time.Millisecond) // all replicas get the locks
	if r.acked.Load() > 0 {
		r.t.Fatal("the schedule went differently: the transactions are not in one batch")
	}
	return func() { release(); time.Sleep(50 * time.Millisecond) }
}

// loseOutcome leaves only node 2, which has the locks of the acknowledged batch, but not its outcome.
func (r *outcomeRig) loseOutcome() {
	proceed := r.runTo("before-commit")
	r.Partition([]int{2})
	if proceed(); r.acked.Load() != 2 {
		r.t.Fatal("the schedule went differently: the batch was not acknowledged")
	}
	r.lose(1, 3)
	time.Sleep(noticed)
}

func (r *outcomeRig) images(nodes ...int) salvage.Options {
	s := &volumeSet{fs: vfs.NewMem()}
	for _, i := range nodes {
		s.add(r.t, r.Node(i))
	}
	return salvage.Options{FS: s.fs, Dirs: s.dirs, Rewind: salvage.RewindNever, WithoutAuth: true}
}

// salvage checks whether the file has the batch's writes, and returns the batches in doubt.
func (r *outcomeRig) salvage(o salvage.Options, applied bool) (list []*pontoonpb.BatchInDoubt) {
	r.t.Helper()
	var file bytes.Buffer
	o.Confirm = func(s *salvage.Survey) error {
		if list = s.InDoubt; !slices.ContainsFunc(s.Ranges, func(g salvage.Range) bool { return g.Open > 0 }) {
			return errors.New("the schedule went differently: there are no locks")
		}
		return nil
	}
	r.must(salvage.Save(r.t.Context(), o, func(s *backup.Snapshot) error { return errorOf(s.WriteTo(&file)) }))
	for _, key := range r.keys {
		if bytes.Contains(file.Bytes(), []byte(r.value(key))) != applied {
			r.t.Errorf("%s is written in the file: %v, want %v", key, !applied, applied)
		}
	}
	return list
}

func (r *outcomeRig) expectApplied(through int, applied bool) {
	r.t.Helper()
	r.awaitAllServe(3 * noticed)
	for _, key := range r.keys {
		if v, err := get(r.Cluster, through, key); err != nil || (v == r.value(key)) != applied {
			r.t.Errorf("%s has %d bytes, error %v; want the batch applied: %v", key, len(v), err, applied)
		}
	}
}

func (r *outcomeRig) expectListed(list []*pontoonpb.BatchInDoubt, commits bool) {
	r.t.Helper()
	same := func(s *pontoonpb.KeySpan, key string) bool { return bytes.Equal(s.Start, ids.UserKey([]byte(key))) }
	if len(list) != 1 || list[0].Commits != commits || !slices.EqualFunc(list[0].Keys, r.keys, same) {
		r.t.Errorf("in doubt: %v; want one batch with the keys %v that commits: %v", list, r.keys, commits)
	}
}

func (r *outcomeRig) expectNone(list []*pontoonpb.BatchInDoubt) {
	r.t.Helper()
	if len(list) > 0 {
		r.t.Errorf("in doubt: %v; want none", list)
	}
}

func (r *outcomeRig) plan() *pontoonpb.RecoveryReport {
	plan, err := r.Node(2).Process().Recovery().RecoveryPlan(r.t.Context(), &pontoonpb.RecoveryRequest{AllowPartialTxns: true})
	r.must(err)
	return plan
}

// TestBatchOutcomeSurvives: a committed batch is applied in all ranges, and is not in doubt.
func TestBatchOutcomeSurvives(t *testing.T) {
	withOutcomeRig(t, 2, func(r *outcomeRig) {
		r.PartitionPlacement(3)
		proceed := r.runTo("committed")
		majority, unplaced := r.images(3, 2), r.images(2) // the first directory lacks the outcome
		r.Partition([]int{2})
		proceed()
		r.lose(1, 3)
		majority.Rewind = salvage.RewindIfNeeded // a quorum has lost nothing
		r.expectNone(r.salvage(majority, true))

		unplaced.Partial = true
		r.must(unplaced.FS.RemoveAll((&node.Config{DataDir: unplaced.Dirs[0]}).PlacementDir()))
		r.expectListed(r.salvage(unplaced, false), false)

		time.Sleep(noticed)
		r.expectNone(r.mustRecoverPartial(2).InDoubt)
		r.expectApplied(2, true)
	})
}

// TestBatchOutcomeLost: the keys are listed, and nothing changes without consent. A rewind needs none.
func TestBatchOutcomeLost(t *testing.T) {
	withOutcomeRig(t, 1, func(r *outcomeRig) {
		r.loseOutcome()
		o := r.images(2)
		r.expectListed(r.salvage(o, false), false)
		o.Rewind = salvage.RewindAlways
		r.expectNone(r.salvage(o, false))

		r.expectListed(r.plan().InDoubt, false)
		req := &pontoonpb.RecoveryRequest{Lost: []uint64{uint64(r.Node(1).id), uint64(r.Node(3).id)}}
		_, err := r.Node(2).Process().Recovery().RangeRecover(r.t.Context(), req)
		if err == nil || !strings.Contains(err.Error(), "outcome of a batch") || r.plan().Interrupted {
			r.t.Fatalf("the recovery has started without consent: %v", err)
		}
		r.expectListed(r.mustRecoverPartial(2).InDoubt, false)
		r.expectApplied(2, false)
		r.expectNone(r.plan().InDoubt)
	})
}

// TestBatchOutcomeUncommitted: the survivor has proposed the outcome, but cannot know what the others did afterwards.
func TestBatchOutcomeUncommitted(t *testing.T) {
	withOutcomeRig(t, 2, func(r *outcomeRig) {
		proceed := r.runTo("before-commit")
		heal := r.PartitionPlacement(2)
		proceed()
		r.lose(1, 3)
		heal()
		time.Sleep(noticed)
		r.expectListed(r.salvage(r.images(2), true), true)
		r.expectListed(r.mustRecoverPartial(2).InDoubt, true)
		r.expectApplied(2, true)
	})
}

// TestBatchOutcomeUndecided: a majority proves that there is no outcome. A Commit from before a recovery is rejected.
func TestBatchOutcomeUndecided(t *testing.T) {
	withOutcomeRig(t, 1, func(r *outcomeRig) {
		proceed := r.runTo("before-commit")
		majority := r.images(2, 3)
		r.lose(2, 3)
		time.Sleep(noticed / 2) // the attempt must not have expired
		r.expectListed(r.mustRecoverPartial(1).InDoubt, false)
		r.tr.set("committed", func(int) { r.t.Error("the rebuilt placement group has committed an earlier attempt") })
		proceed()
		r.expectApplied(1, false)
		r.expectNone(r.salvage(majority, false))
	})
}

// TestBatchOutcomeResumed: a node completes what the operator has accepted, and the next run still lists it.
func TestBatchOutcomeResumed(t *testing.T) {
	withOutcomeRig(t, 1, func(r *outcomeRig) {
		r.loseOutcome()
		r.SlowDisk(2, 20*time.Millisecond)
		recovery := r.Node(2).Process().Recovery().(interface{ Unfinished() bool })
		r.interruptRecovery(2, &pontoonpb.RecoveryRequest{AllowPartialTxns: true}, recovery.Unfinished, 2)
		r.SlowDisk(2, 0)
		r.AwaitReady(time.Minute)
		r.expectListed(r.mustRecoverPartial(2).InDoubt, false)
		r.expectApplied(2, false)
	})
}

// TestBatchOutcomeNotResumed: a node waits for the operator if the locks have arrived between the plan and the fence.
func TestBatchOutcomeNotResumed(t *testing.T) {
	withOutcomeRig(t, 1, func(r *outcomeRig) {
		r.loseOutcome()
		r.Kill(2)
		e, err := storage.Open(storage.Config{FS: r.Node(2).fs, Dir: (&node.Config{DataDir: "/n2"}).EngineDir(), CacheBytes: 1 << 20})
		r.must(err)
		fence := fmt.Appendf(nil, `{"ballot":1,"lost":[%d,%d],"unfinished":true}`, r.Node(1).id, r.Node(3).id)
		r.must(errors.Join(e.SetNodeValue("recovery", fence), e.Close()))
		r.Restart(2)
		select {
		case <-r.Node(2).Process().Ready():
			r.t.Fatal("the node has rebuilt the placement group by itself")
		case <-time.After(30 * time.Second):
		}
		r.expectListed(r.plan().InDoubt, false)
	})
}
