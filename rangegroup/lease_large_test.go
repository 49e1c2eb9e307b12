package rangegroup

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// policyLeases is the lease service of a test that takes checkpoints.
type policyLeases struct{ timerRecorder }

func (p policyLeases) CheckpointInterval() time.Duration { return 2 * time.Second }

func newPolicyWorld(t *testing.T) *leaseWorld {
	w := newLeaseWorld(t)
	for _, sr := range w.all() {
		for _, r := range sr.replicas {
			r.host.pipelines.Leases = policyLeases{timerRecorder{testLeases{w: w}, new([]*pontoonpb.LeaseTimersRequest)}}
			r.host.pipelines.LeaseKeys, r.host.pipelines.DeletionPiece = 3, 4
		}
	}
	return w
}

// TestLargeRevocationLocksItsKeys: the span lock of a revocation holds up only requests for the keys of its lease,
// also under the next leader.
func TestLargeRevocationLocksItsKeys(t *testing.T) {
	w := newPolicyWorld(t)
	w.grants(7, 1, 60)
	w.grants(8, 2, 60)
	w.do(3, leasePutOf("k2x", 8))
	for i := range 5 {
		w.do(3, leasePutOf(fmt.Sprint("k", i), 7))
	}
	w.mark(7, 1, false)
	// The last key is still in the pipeline when the revocation takes its lock.
	leader := w.rangeAt(3).leader()
	w.submitted(leader, leasePutOf("k5", 7))
	prepare := w.submitted(leader, w.prepareRevoke(3, 1, 7, 1))
	overwrite := w.submitted(leader, putOf("k5", ""))
	if w.pump(); overwrite.answers > 0 || prepare.m.(*pontoonpb.PrepareReply).Revoked.Count != 6 {
		t.Fatalf("prepared %v; an overwrite has %d answers", prepare.m, overwrite.answers)
	}
	settle := func(key string) proto.Message {
		return &pontoonpb.SettleRequest{Spans: wire.SpansToProto([]ids.Span{ids.UserSpan([]byte(key), nil)}), At: 1 << 40}
	}
	for range 2 {
		for _, c := range []struct {
			op     proto.Message
			passes bool
		}{
			{putOf("k1x", ""), true},
			{leasePutOf("k2y", 8), true},
			{settle("k1x"), true},
			{&pontoonpb.LeaseKeysRequest{Id: 8, Incarnation: 2, Span: wire.SpanToProto(w.rangeAt(3).span)}, true},
			{putOf("k1", ""), false},
			{leasePutOf("k9", 7), false},
			{settle("k1"), false},
			{&pb.DeleteRangeRequest{Key: []byte("k3x"), RangeEnd: []byte("k4x")}, false},
		} {
			if p := w.begins(3, c.op); (p.answers > 0) != c.passes || p.err != nil {
				t.Errorf("%v has %d answers, error %v", c.op, p.answers, p.err)
			}
		}
		w.moves(3)
	}
}

func (w *leaseWorld) remaining(lease int64) time.Duration {
	return time.Duration(w.do(2, &pontoonpb.LookupLeaseRequest{Id: lease}).(*pontoonpb.LookupLeaseReply).RemainingMs) * time.Millisecond
}

// TestLeaseCheckpointRules: a new leader continues from a checkpoint, which a renewal removes. Leases that are
// renewed in time cause no log entries.
func TestLeaseCheckpointRules(t *testing.T) {
	const abandoned, renewedLate, renewedOften = 1, 2, 3
	w := newPolicyWorld(t)
	for id := range int64(3) {
		w.grants(id+1, 1, 60)
	}
	before := len(w.sys.leader().g.log)
	for range 5 {
		w.pass(time.Second)
		w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{renewedOften}})
	}
	w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{renewedLate}})
	if n := len(w.sys.leader().g.log) - before; n != 3 {
		t.Errorf("%d entries, want 3", n)
	}
	w.moves(2)
	for id, left := range map[int64]time.Duration{abandoned: 57 * time.Second, renewedLate: time.Minute, renewedOften: time.Minute} {
		if got := w.remaining(id); got < left || got > left+time.Second {
			t.Errorf("%v are left of lease %d, want %v", got, id, left)
		}
	}
}

// TestLookupAwaitsTimers: a new leader promises no TTL until it has the lease's timer, or has given up on it.
func TestLookupAwaitsTimers(t *testing.T) {
	w := newPolicyWorld(t)
	w.grants(7, 1, 60)
	w.grants(8, 1, 60)
	leader := w.sys.leader()
	timers := &pontoonpb.LeaseTimersRequest{
		RangeId: 2, AfterTerm: leader.lead.term, Generation: uint64(leader.desc.Generation),
		Ids: []int64{7}, Incarnations: []uint64{1}, RemainingNs: []int64{int64(2 * time.Second)},
	}
	w.moves(2)
	lookup := func(id int64) *pontoonpb.LookupLeaseReply {
		return w.do(2, &pontoonpb.LookupLeaseRequest{Id: id, AcceptPending: true}).(*pontoonpb.LookupLeaseReply)
	}
	if r := lookup(7); !r.TimerPending {
		t.Errorf("before the handover: %v", r)
	}
	if w.do(2, timers); lookup(7).RemainingMs != 2000 || !lookup(8).TimerPending {
		t.Errorf("after the handover: %v and %v", lookup(7), lookup(8))
	}
	if w.pass(time.Second); lookup(8).RemainingMs != 59_000 {
		t.Errorf("without a handover: %v", lookup(8))
	}
}
