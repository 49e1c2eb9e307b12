package kvdiff

import (
	"flag"
	"fmt"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

var replacedOpsFlag = flag.Int("kvdiff.replaced.ops", 400, "number of random transactions in TestReplaced")

// TestReplaced has transactions that put a key and delete it, or the other way round. etcd looks for such pairs only between
// parent and child, and between siblings in one order, and it overlooks deletes up to the end of the keyspace. All versions
// then have one revision, and the last one has replaced the others: no read of a revision sees these, but watchers do.
func TestReplaced(t *testing.T) {
	t.Parallel()
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", seed)
	for nodes, splits := range map[int][][]byte{1: nil, 3: {[]byte("b"), []byte("c")}} {
		t.Run(fmt.Sprintf("split at %q", splits), func(t *testing.T) {
			t.Parallel()
			r := newRun(t, seed)
			r.splits, r.options.splits, r.options.nodes = splits, splits, nodes
			r.start()
			r.step(0, &pb.LeaseGrantRequest{ID: 7, TTL: weeks})
			live := r.watchKinds(0)
			floors := r.replaceAll()
			for i := range *replacedOpsFlag {
				r.step(i, r.wild(0))
			}
			if r.compareKinds("live", live) == 0 {
				t.Error("no version was replaced by its own revision")
			}
			r.compareKinds("from the beginning", r.watchKinds(1))
			r.compareHistory(*replacedOpsFlag)
			r.step(0, &pb.HashKVRequest{})
			r.step(0, &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true})
			for _, at := range []int64{floors[0], floors[len(floors)-1]} { // each takes seconds
				r.step(0, &pb.CompactionRequest{Revision: at, Physical: true})
				r.compareKinds(fmt.Sprint("from the compaction at ", at), r.watchKinds(at))
				r.step(0, &pb.HashKVRequest{})
			}
			r.compareHistory(*replacedOpsFlag)
		})
	}
}

func put(key, value string, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{
		Key: []byte(key), Value: []byte(value), Lease: lease, PrevKv: true,
	}}}
}

func del(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{
		Key: []byte(key), RangeEnd: []byte(end), PrevKv: true,
	}}}
}

func get(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key)}}}
}

func txn(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }

func nested(ops ...*pb.RequestOp) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn(ops...)}}
}

// replaceAll has each way to replace a version, of keys that are there. It returns the revisions at which etcd can compact
// the history without a loss; see loses.
func (r *run) replaceAll() (floors []int64) {
	const rest = "\x00" // up to the end of the keyspace
	for _, c := range []struct {
		txn   *pb.TxnRequest
		sound bool
	}{
		{txn: txn(nested(put("a", "1", 0)), get("a"), nested(del("a", "")), get("a")), sound: true},
		{txn: txn(nested(put("a", "2", 7), put("b", "2", 7), put("c", "2", 0)), nested(del("a", "d"))), sound: true},
		{txn: txn(del("a", rest), get("b"), put("b", "3", 7), put("c", "3", 0))},
		{txn: txn(del("a", rest), put("a", "4", 7), put("c", "4", 7), del("b", rest))},
		{txn: txn(del("a", rest), put("a", "5", 0), get("a"), del("a", rest))},
	} {
		for range 2 {
			r.step(0, c.txn)
			if c.sound != !loses(r.t, r.etcd.Etcd, r.gen.Revision) {
				r.t.Errorf("seed %d: a compaction at %d would lose something: %v", r.seed, r.gen.Revision, !c.sound)
			}
			if c.sound {
				floors = append(floors, r.gen.Revision)
			}
			r.step(0, &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true})
			for _, key := range []string{"a", "b", "c"} {
				r.step(0, &pb.PutRequest{Key: []byte(key), Value: []byte("before"), Lease: int64(7 * r.gen.IntN(2)), PrevKv: true})
			}
		}
	}
	return floors
}

// wild returns a transaction that changes a few keys several times. etcd refuses some of them.
func (r *run) wild(depth int) *pb.TxnRequest {
	g, t := r.gen, &pb.TxnRequest{}
	for range 1 + g.IntN(4) {
		key := string(rune('a' + g.IntN(4)))
		switch n := g.IntN(8); {
		case n < 3 && depth < 2:
			t.Success = append(t.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r.wild(depth + 1)}})
		case n < 5:
			t.Success = append(t.Success, put(key, fmt.Sprint(g.IntN(100)), int64(7*g.IntN(2))))
		case n < 6:
			t.Success = append(t.Success, del(key, ""))
		case n < 7:
			t.Success = append(t.Success, del(key, "\x00"))
		default:
			t.Success = append(t.Success, get(key))
		}
	}
	return t
}

// kinds are watchers that get different parts of the same history.
var kinds = []*pb.WatchCreateRequest{
	{}, {PrevKv: true},
	{PrevKv: true, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}},
	{PrevKv: true, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE}},
}

// watchKinds begins to watch all keys on both sides, in each way.
func (r *run) watchKinds(from int64) (sides [2]*watchSide) {
	r.t.Helper()
	for k, srv := range []pb.WatchServer{r.etcd, r.nodes[len(r.nodes)-1]} {
		s := openWatch(r.t, srv)
		for i, kind := range kinds {
			req := proto.CloneOf(kind)
			req.Key, req.RangeEnd, req.StartRevision = []byte{0}, []byte{0}, from
			s.reqs <- createRequest(req)
			s.await(r.t, "created", func() bool { return len(s.controls) > i })
		}
		sides[k] = s
	}
	return sides
}

// compareKinds puts and deletes one more key, and compares what both sides tell up to then. It returns how many versions
// were replaced by their own revision.
func (r *run) compareKinds(what string, sides [2]*watchSide) (replaced int) {
	r.t.Helper()
	r.step(0, &pb.PutRequest{Key: []byte("end")})
	r.step(0, &pb.DeleteRangeRequest{Key: []byte("end")})
	for i, kind := range kinds {
		last := r.gen.Revision
		if slices.Contains(kind.Filters, pb.WatchCreateRequest_NODELETE) {
			last--
		}
		var told [2][]*mvccpb.Event
		for k, s := range sides {
			s.await(r.t, what, func() bool {
				list := s.events[int64(i)]
				return len(list) > 0 && newest(list[len(list)-1]) == last
			})
			list := s.since(int64(i), 0)
			if !kind.PrevKv {
				list = withoutPrevious(list)
			}
			told[k] = flatten(list)
		}
		for n := range max(len(told[0]), len(told[1])) {
			if n >= len(told[0]) || n >= len(told[1]) || !proto.Equal(told[0][n], told[1][n]) {
				r.t.Fatalf("seed %d: watchers %s, %v: event %d of %d from etcd and %d from Pontoon differs:\n%v\n%v", r.seed, what,
					kind, n, len(told[0]), len(told[1]), told[0][n:min(n+3, len(told[0]))], told[1][n:min(n+3, len(told[1]))])
			}
		}
		if i == 0 {
			lasting := map[string]bool{}
			for _, ev := range told[0] {
				lasting[fmt.Sprintf("%d %s", ev.Kv.ModRevision, ev.Kv.Key)] = true
			}
			replaced = len(told[0]) - len(lasting)
		}
	}
	for _, s := range sides {
		s.cancel()
		<-s.ended
	}
	return replaced
}
