package txn

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// skipLocked returns the locks that a Prepare takes, and the positions of those that it skips.
func (w *world) skipLocked(r *pontoonpb.PrepareRequest) (locks []*pontoonpb.TxnLock, skipped []uint32) {
	for i, wanted := range r.Locks {
		contests := func(l *lock) bool {
			singleKeys := slices.DeleteFunc(slices.Clone(l.locks), func(x *pontoonpb.TxnLock) bool { return !wire.SpanFromProto(x.Span).Single() })
			return l.attempt.Node != ids.NodeID(r.Attempt.Node) && conflict(singleKeys, r.Locks[i:i+1])
		}
		if slices.Contains(r.Optional, uint32(i)) && slices.ContainsFunc(w.locks, contests) {
			skipped = append(skipped, uint32(i))
		} else {
			locks = append(locks, wanted)
		}
	}
	return locks, skipped
}

// writesLockedLocked checks that an attempt has an exclusive lock for each key that it commits.
func (w *world) writesLockedLocked(a ids.Attempt, effects []*pontoonpb.Effects) {
	for _, e := range effects {
		for _, write := range e.Writes {
			covers := func(x *pontoonpb.TxnLock) bool { return x.Exclusive && wire.SpanFromProto(x.Span).Contains(write.Key) }
			if !slices.ContainsFunc(w.locks, func(l *lock) bool { return l.attempt == a && slices.ContainsFunc(l.locks, covers) }) {
				w.failLocked("%v writes %s without a lock", a, ids.KeyString(write.Key))
			}
		}
	}
}

// besideLock runs a burst of transactions on node 1, of which one needs a key that node 2 locks for a while. It returns the
// response to that one, and the longest latency of the others.
func besideLock(t *testing.T, w *world, key string, hold time.Duration) (resp *pb.TxnResponse, longest time.Duration) {
	w.nodes[2].svc.cfg.Step = func(point string, _ ids.Attempt) {
		if point == PointPreparedAll {
			time.Sleep(hold)
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := execute(t.Context(), w, 2, putKeys("holder", "a", key)); err != nil {
			t.Error(err)
		}
	})
	time.Sleep(20 * time.Millisecond)
	wg.Go(func() { longest = crowd(t, w, 40, 1) })
	time.Sleep(w.faults.delay) // it arrives last, and so shares a batch
	txn := putKeys("member", "c", key)
	txn.Success[1].GetRequestPut().PrevKv = true
	resp, err := execute(t.Context(), w, 1, txn)
	if err != nil {
		t.Error(err)
	}
	wg.Wait()
	return resp, longest
}

// A batch commits without the member whose key is locked, and that member runs after the lock's holder.
func TestBatchLeavesOutLockedMember(t *testing.T) {
	for name, key := range map[string]string{"others need its range": "r", "nobody else needs its range": "z"} {
		t.Run(name, func(t *testing.T) {
			const hold = 500 * time.Millisecond
			steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
				resp, longest := besideLock(t, w, key, hold)
				if longest > hold/5 {
					t.Errorf("another member took %v", longest)
				}
				if got := resp.GetResponses()[1].GetResponsePut().GetPrevKv().GetValue(); string(got) != "holder" {
					t.Errorf("the member has overwritten %q, want the value of the lock's holder", got)
				}
				var leftOut dto.Metric
				if err := w.nodes[1].svc.metrics.leftOut.Write(&leftOut); err != nil || leftOut.Counter.GetValue() != 1 {
					t.Errorf("%v members were left out: %v", leftOut.Counter.GetValue(), err)
				}
			})
			if steps[pontoonpb.RangeCall_YIELD] > 0 {
				t.Errorf("an attempt has yielded: %v", steps)
			}
		})
	}
}

// A key that is always contested does not starve a member of a busy coordinator.
func TestLeftOutMemberGetsItsLock(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		var skips int
		w.intercept = func(_ context.Context, key []byte, req, reply proto.Message) (bool, error) {
			p, ok := req.(*pontoonpb.PrepareRequest)
			if !ok || !lastRange.Contains(key) || len(p.Optional) == 0 {
				return false, nil
			}
			skips++
			reply.(*pontoonpb.PrepareReply).Skipped = p.Optional
			return true, nil
		}
		var wg sync.WaitGroup
		wg.Go(func() { crowd(t, w, 40, 12) })
		time.Sleep(10 * time.Millisecond)
		if _, err := execute(t.Context(), w, 1, putKeys("v", "c", "z")); err != nil || skips != skipsMax {
			t.Errorf("its lock was skipped %d times, want %d: %v", skips, skipsMax, err)
		}
		wg.Wait()
	})
}

func TestOptionalLocks(t *testing.T) {
	list := putKeys("v", "g")
	list.Compare = []*pb.Compare{{Key: []byte("s"), RangeEnd: []byte("t"), TargetUnion: &pb.Compare_Version{}}}
	b := &batch{}
	for _, txn := range []*pb.TxnRequest{
		putKeys("v", "anchor", "b"), putKeys("v", "c", "hot"), putKeys("v", "d", "hot"), putKeys("v", "e", "f"), list,
		putKeys("v", "s/inside", "u"),
	} {
		b.members = append(b.members, &member{t: &transaction{op: txn, plan: eval.PlanOf(txn)}})
	}
	b.members[1].t.skips = skipsMax - 1
	b.members[3].t.skips = skipsMax
	plan := mergePlans(b.members)
	p := &part{}
	for _, span := range slices.Concat(plan.Writes, plan.Reads) {
		p.locks = append(p.locks, &pontoonpb.TxnLock{Span: wire.SpanToProto(span)})
	}
	b.markOptional([]*part{p}, ids.UserKey([]byte("anchor")))
	var optional []string
	for _, i := range p.optional {
		optional = append(optional, string(ids.EtcdKey(p.locks[i].Span.Start)))
	}
	if got, want := fmt.Sprint(optional), "[b c d g u]"; got != want {
		t.Errorf("the optional locks are %s, want %s", got, want)
	}
}

// A range that skips all locks responds without a log entry. That does not make the others late.
func TestSkippingRangeSetsNoPace(t *testing.T) {
	skipping := &part{desc: &ids.Descriptor{ID: 1}, locks: make([]*pontoonpb.TxnLock, 1), took: time.Millisecond}
	logging := &part{desc: &ids.Descriptor{ID: 2}, locks: make([]*pontoonpb.TxnLock, 1), took: 100 * time.Millisecond}
	for _, skipped := range [][]uint32{{0}, nil} {
		skipping.reply.Skipped = skipped
		late := lateRanges{}
		late.observe([]*part{skipping, logging})
		if isLate := late[logging.desc.ID].streak > 0; isLate != (skipped == nil) {
			t.Errorf("after a fast range has skipped %v, the other is late: %t", skipped, isLate)
		}
	}
}
