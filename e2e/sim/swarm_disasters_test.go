package sim

// This file has the faults of TestSwarm that destroy data. They follow the check of the history, which they would break.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// corruptReplica adds a key to one replica, without the log. A check must find that, and get the replica replaced.
func (r *swarmRun) corruptReplica() {
	key := Key(r.rng.IntN(Keys)) + "-corrupt"
	d := r.rangeAt(key)
	n := r.c.Node(oneOf(r.rng, r.c.votersOf(d)...))
	if d.Voters() < 3 || n.leaves() {
		return // it takes a majority of equal replicas to tell which one is corrupt
	}
	r.c.Logf("corrupt %v on node %d", d, n.index)
	r.c.must(n.Stop())
	r.c.logs.tampered.Store(true)
	r.c.editEngine(n, r.c.config(n).EngineDir(), func(w *storage.WriteSet) {
		w.PutVersion(ids.UserKey([]byte(key)), &storage.Version{Mod: 2, Create: 2, Version: 1})
	})
	n.Restart()
	r.expect(repairedWithin, "the corrupt replica is replaced", func(ctx context.Context) error {
		resp, err := r.at(r.anyNode()).admin().RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: uint64(r.rangeAt(key).ID)})
		if err == nil && resp.Verdict != pontoonpb.RangeCheckResponse_SAME {
			return fmt.Errorf("the check returns %v", resp)
		}
		got, readErr := r.at(n).kv().Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		if got.GetCount() > 0 {
			return fmt.Errorf("node %d serves %v", n.index, got.Kvs)
		}
		return errors.Join(err, readErr, r.converged(ctx))
	})
	r.expect(repairedWithin, "the cluster reports that it is healthy again", r.healthy)
}

// loseAnchor recovers a transaction's anchor from a deposed leader, which alone has the commit. A watcher of the other
// participant may have passed that revision meanwhile, and must then be canceled.
func (r *swarmRun) loseAnchor() {
	for range 50 {
		anchor, other := Key(r.rng.IntN(Keys)), Key(r.rng.IntN(Keys))
		d, participant := r.rangeAt(anchor), r.rangeAt(other)
		survivor, witness := r.c.Node(oneOf(r.rng, r.c.votersOf(d)...)), r.c.Node(oneOf(r.rng, r.c.votersOf(participant)...))
		v := r.c.without(slices.DeleteFunc(replicaNodes(d), func(id ids.NodeID) bool { return id == survivor.id })...)
		if _, holds := d.On(witness.id); holds || len(v.out) < 2 || survivor.leaves() || witness.leaves() || !v.servesKeys(history.Span{Key: other}) {
			continue
		}
		// Both leaders of the anchor must reach the sequencer and the participant.
		r.moveSequencer(witness)
		r.c.Transfer(d.ID, survivor.index)
		r.c.Transfer(participant.ID, witness.index)
		time.Sleep(200 * time.Millisecond)
		r.commitInDoubt(d, survivor, witness, v.out, anchor, other)
		return
	}
}

// moveSequencer has no effect unless the node is a voter of the placement group.
func (r *swarmRun) moveSequencer(to *Node) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	_, _ = r.at(r.c.Node(max(r.c.Sequencer(), 1))).maintenance().MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: uint64(to.id)})
	cancel()
}

func (r *swarmRun) commitInDoubt(d *ids.Descriptor, survivor, witness *Node, lost []ids.NodeID, anchor, other string) {
	c, ctx := r.c, context.Background()
	c.Logf("lose the anchor %v", d)
	c.raftFailed.Do(func() {}) // the recovery discards committed entries
	w := watchOne(c, witness.index, history.Span{Key: other, End: other + "0"}, 0)
	r.deposeAtCommit(d, survivor, lost, anchor+"-doubt", other+"-doubt")
	later := r.send(ctx, witness, r.newPut(other, 0)).revision
	for range 200 {
		if revisions, _, _ := w.seen(); slices.Contains(revisions, later) {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	c.lose(c.indexes(lost)...)
	time.Sleep(noticed)
	r.expect(time.Minute, "range recover", func(context.Context) error {
		return errorOf(c.recoverWith(ctx, survivor.index, &pontoonpb.RecoveryRequest{AllowPartialTxns: true}))
	})
	var first int64 // the revision of the key's first event
	r.expect(2*servedWithin, "the key in doubt is unlocked", func(ctx context.Context) error {
		resp, err := r.at(survivor).kv().Put(ctx, &pb.PutRequest{Key: []byte(other + "-doubt"), PrevKv: true})
		first = cmp.Or(resp.GetPrevKv().GetCreateRevision(), resp.GetHeader().GetRevision())
		return err
	})
	r.expect(servedWithin, "the watcher gets the transaction or is canceled", func(context.Context) error {
		if revisions, _, canceled := w.seen(); canceled == nil && !slices.Contains(revisions, first) {
			return fmt.Errorf("it has the revisions %v, without %d", revisions, first)
		}
		return nil
	})
}

// deposeAtCommit starts a transaction on the leader of its anchor, and cuts that node off from the followers just before
// the Commit. Watchers can pass the Commit only if the followers have the locks. The anchor logs them in a retry, so most
// runs first cause one, with a leader change that loses the volatile locks.
func (r *swarmRun) deposeAtCommit(d *ids.Descriptor, leader *Node, followers []ids.NodeID, keys ...string) {
	c, deposed := r.c, make(chan struct{})
	depose := sync.OnceFunc(func() {
		c.strandLeader(d.ID, leader.index, c.indexes(followers))
		close(deposed)
	})
	var retry atomic.Bool
	retry.Store(r.rng.IntN(4) > 0)
	defer r.atTxnSteps(func(point string, _ ids.Attempt) {
		switch {
		case point != "before-commit":
		case retry.Swap(false):
			for _, to := range []int{c.indexes(followers)[0], leader.index} {
				c.Transfer(d.ID, to)
				time.Sleep(200 * time.Millisecond)
			}
		default:
			depose()
		}
	})()
	r.wg.Go(func() { _ = putAll(c, leader.index, keys...) })
	select {
	case <-deposed:
	case <-time.After(servedWithin): // the first attempt has committed
	}
	time.Sleep(100 * time.Millisecond)
}
