package rangegroup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestEntriesFitIntoMessages: a small request can delete very many keys. Whatever requests come together, no
// entry is larger than what can be sent to the followers.
func TestEntriesFitIntoMessages(t *testing.T) {
	longtest.Skip(t)
	w := newFeedWorld(t, 1)
	name := strings.Repeat("x", 60<<10)
	const lots, keys = 6, 55
	for lot := range lots {
		versions := map[string]storage.Version{}
		for i := range keys {
			versions[fmt.Sprintf("%d/%02d%s", lot, i, name)] = live(5, uint32(lot*keys+i), "v")
		}
		w.entry(logentry.Header{Kind: logentry.Writes}, versions)
	}
	w.seq.current = 5
	w.elect()
	w.commitSome(1)
	var deleted int64
	var whole error
	w.remove("0", "9", func(_ proto.Message, err error) { whole = err })
	for lot := range lots {
		w.remove(fmt.Sprint(lot), fmt.Sprint(lot+1), func(resp proto.Message, err error) {
			if err != nil {
				t.Error(err)
			}
			deleted += resp.(*pb.DeleteRangeResponse).GetDeleted()
		})
	}
	w.settle()
	for _, e := range w.g.log {
		if n := len(e.GetData()); n > transport.MaxPayload {
			t.Errorf("entry %d has %d bytes", e.GetIndex(), n)
		}
	}
	if !ManyWrites(whole) || deleted != lots*keys || w.fail != "" {
		t.Errorf("%s: all at once: %v; then %d keys were deleted", w.fail, whole, deleted)
	}
}

// remove asks for the deletion of a span of keys.
func (w *pipelineWorld) remove(from, to string, done func(proto.Message, error)) {
	op := &pb.DeleteRangeRequest{Key: []byte(from), RangeEnd: []byte(to)}
	w.r.inbox.pushWrite(w.r.propose(op, 1, done))
}

// TestAnswerThatCannotBeSent: a request from another node whose answer would be too large for a message has
// no effect. The client is told that it failed.
func TestAnswerThatCannotBeSent(t *testing.T) {
	longtest.Skip(t)
	w := newFeedWorld(t, 1)
	versions := map[string]storage.Version{}
	for i := range 16 {
		versions[fmt.Sprintf("k%02d", i)] = live(5, uint32(i), strings.Repeat("v", 1<<20))
	}
	w.entry(logentry.Header{Kind: logentry.Writes}, versions)
	w.seq.current = 5
	w.elect()
	w.commitSome(1)
	for name, call := range map[string]*pontoonpb.RangeCall{
		"delete": {Kind: pontoonpb.RangeCall_DELETE_RANGE, Request: marshal(
			&pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true})},
		"txn": {Kind: pontoonpb.RangeCall_TXN, Request: marshal(&pb.TxnRequest{Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a")}}},
			{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}}},
		}})},
	} {
		call.RangeId, call.Generation = 3, 1
		before, answers := w.versions(), 0
		w.h.HandleRange(nil)(2, marshal(call), func(payload []byte, err error) {
			if answers++; err == nil && len(payload) > transport.MaxPayload {
				t.Errorf("%s: an answer of %d bytes", name, len(payload))
			}
		})
		w.settle()
		if n := w.versions(); answers != 1 || n != before {
			t.Errorf("%s: %d answers, %d versions were written", name, answers, n-before)
		}
	}
}

// TestWorkerLeavesLargeSpansToTheCoordinator: the worker gives up on a span with many keys. It rejects a request
// without effect, and answers a Prepare with its locks alone, unless the coordinator depends on the keys.
func TestWorkerLeavesLargeSpansToTheCoordinator(t *testing.T) {
	const many = 11_000
	w := newFeedWorld(t, 1)
	versions := map[string]storage.Version{}
	for i := range many {
		versions[fmt.Sprintf("k%05d", i)] = live(5, uint32(i), "v")
	}
	w.entry(logentry.Header{Kind: logentry.Writes}, versions)
	w.seq.current = 5
	w.elect()
	w.commitSome(1)
	do := func(op proto.Message) (resp proto.Message, err error) {
		w.r.inbox.pushWrite(w.r.propose(op, 1, func(m proto.Message, e error) { resp, err = m, e }))
		w.settle()
		return resp, err
	}
	for _, op := range []proto.Message{
		&pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")},
		&pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("k"), RangeEnd: []byte("l"), Result: pb.Compare_GREATER}}},
	} {
		if _, err := do(op); !ManyWrites(err) {
			t.Errorf("%v: %v", op, err)
		}
	}
	all, few := wire.SpanToProto(span("k", "l")), wire.SpanToProto(span("k", "k00100"))
	for i, c := range []struct {
		observe *pontoonpb.Observe
		bytes   uint32
		count   int64 // 0: no observation
	}{
		{&pontoonpb.Observe{Span: all, Want: pontoonpb.Observe_COUNT}, 1 << 20, 0},
		{&pontoonpb.Observe{Span: all, Want: pontoonpb.Observe_VERSIONS}, 1 << 20, 0},
		{&pontoonpb.Observe{Span: few, Want: pontoonpb.Observe_VALUES}, 1 << 10, 0},
		{&pontoonpb.Observe{Span: few, Want: pontoonpb.Observe_VALUES}, 1 << 20, 100},
		{&pontoonpb.Observe{Span: all, Want: pontoonpb.Observe_COUNT}, 0, many},
		{&pontoonpb.Observe{Span: all, Want: pontoonpb.Observe_VALUES}, 0, many},
	} {
		resp, err := do(&pontoonpb.PrepareRequest{
			Attempt: attempt(uint64(i + 1)), Anchor: all.Start, Locks: []*pontoonpb.TxnLock{{Span: all}},
			Observe: []*pontoonpb.Observe{c.observe}, ObserveBytes: c.bytes,
		})
		if err != nil {
			t.Fatalf("%d: %v", i, err)
		}
		reply, count := resp.(*pontoonpb.PrepareReply), int64(0)
		if len(reply.Observations) > 0 {
			count = reply.Observations[0].Count
		}
		if reply.Token == 0 || count != c.count {
			t.Errorf("%d: token %d and %d keys, want a token and %d keys", i, reply.Token, count, c.count)
		}
	}
}

// TestClaimsOfManyRangesFitIntoAMessage: a node asks for the claims of many ranges at once, each of which has
// a long key locked. Most are answered, and the node can ask for the others again.
func TestClaimsOfManyRangesFitIntoAMessage(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.elect()
	w.commitSome(1)
	key := ids.UserKey([]byte(strings.Repeat("x", 60<<10)))
	op := &pontoonpb.PrepareRequest{Attempt: attempt(1), Anchor: key, Locks: []*pontoonpb.TxnLock{exclusiveLock(key)}}
	w.r.inbox.pushWrite(w.r.propose(op, 1, func(proto.Message, error) {}))
	w.settle()
	w.seq.current += 10
	call := &pontoonpb.ConfirmCall{}
	for range 200 {
		// As if each were another range.
		call.Items = append(call.Items, &pontoonpb.ConfirmItem{RangeId: 3, Generation: 1})
	}
	var reply pontoonpb.ConfirmReply
	w.h.HandleConfirm(2, marshal(call), func(payload []byte, err error) {
		if err != nil || len(payload) > transport.MaxPayload {
			t.Errorf("an answer of %d bytes: %v", len(payload), err)
		}
		if err := proto.Unmarshal(payload, &reply); err != nil {
			t.Error(err)
		}
	})
	w.settle()
	claimed := 0
	for _, res := range reply.Results {
		if err := wire.ErrorFromProto(res.Error); err == nil && len(res.Locked) == 1 {
			claimed++
		} else if !ids.Retryable(err) {
			t.Fatalf("%v: %v", res, err)
		}
	}
	if claimed < 100 {
		t.Errorf("%d of 200 ranges were answered for", claimed)
	}
}
