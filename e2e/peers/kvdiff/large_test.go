package kvdiff

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
)

var largeFlag = flag.Bool("kvdiff.large", false, "the TestLarge tests use 50 MB, and send every request through every node")

// large compares requests whose keys are too many for one step of a range, on five nodes with three replicas.
type large struct {
	t     *testing.T
	etcd  embedded.Services
	nodes []embedded.Services
	keys  int
	value int // bytes
	next  int // the node for the next request
}

const (
	largeTxnOps = 1000
	// largePatience allows for six servers in one process, which each send 50 MB of events.
	largePatience = 3 * patience
)

// The prefix "one/" lies in one range. "two/" lies in two, of which the first has nearly all keys.
var largeSplits = [][]byte{[]byte("p"), []byte("two/9"), []byte("u")}

func startLarge(t *testing.T) *large {
	l := &large{t: t, keys: 11_000, value: 100}
	if *largeFlag {
		l.keys, l.value = 50_000, 1000
	} else {
		t.Parallel()
	}
	l.etcd = embedded.Start(t, largeTxnOps).Services
	l.nodes = startCluster(t, clusterOptions{nodes: 5, splits: largeSplits, maxTxnOps: largeTxnOps})
	return l
}

func (l *large) key(prefix string, i int) []byte {
	if i >= l.keys-100 {
		return fmt.Appendf(nil, "%s9%06d", prefix, i)
	}
	return fmt.Appendf(nil, "%s0%06d", prefix, i)
}

// fill writes the keys of a prefix, and returns the last revision.
func (l *large) fill(prefix string, lease int64) (revision int64) {
	for from := 0; from < l.keys; from += largeTxnOps {
		txn := &pb.TxnRequest{}
		for i := from; i < from+largeTxnOps; i++ {
			value := append(fmt.Appendf(nil, "%06d", i*7919%l.keys), bytes.Repeat([]byte("v"), l.value-6)...)
			txn.Success = append(txn.Success, op(&pb.PutRequest{Key: l.key(prefix, i), Value: value, Lease: lease}))
		}
		revision = l.once("fill", txn).(*pb.TxnResponse).Header.Revision
	}
	return revision
}

// once sends a request to etcd and to the next node, and returns the response.
func (l *large) once(name string, req proto.Message) proto.Message {
	l.t.Helper()
	l.next = (l.next + 1) % len(l.nodes)
	ctx, cancel := context.WithTimeout(l.t.Context(), largePatience)
	defer cancel()
	want, err := embedded.Do(ctx, l.etcd, embedded.Clone(req))
	if err != nil {
		l.t.Fatalf("%s: etcd: %v", name, err)
	}
	begun := time.Now()
	got, err := embedded.Do(ctx, l.nodes[l.next], embedded.Clone(req))
	if err != nil {
		l.t.Fatalf("%s, through node %d, after %v: %v", name, l.next+1, time.Since(begun), err)
	}
	if ttl, ok := got.(*pb.LeaseTimeToLiveResponse); ok {
		ttl.TTL = want.(*pb.LeaseTimeToLiveResponse).TTL
	}
	if !proto.Equal(want, got) {
		l.t.Fatalf("%s, through node %d:\n== etcd:\n%.2000s\n== Pontoon:\n%.2000s", name, l.next+1, format(want), format(got))
	}
	return want
}

// everywhere sends a request through every node, or by default through the next one.
func (l *large) everywhere(name string, req proto.Message) {
	l.t.Helper()
	for i := 0; i == 0 || *largeFlag && i < len(l.nodes); i++ {
		l.once(name, req)
	}
}

// deletes sends a request that deletes a prefix, and compares what watchers with prev_kv see of it.
func (l *large) deletes(name, prefix string, req proto.Message) {
	l.t.Helper()
	watched := []embedded.Services{l.etcd, l.nodes[(l.next+3)%len(l.nodes)]}
	if *largeFlag {
		watched = append(watched[:1], l.nodes...)
	}
	var sides []*watchSide
	for _, s := range watched {
		w := openWatch(l.t, s.WatchServer)
		defer w.cancel()
		w.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
			Key: []byte(prefix), RangeEnd: endOf(prefix), PrevKv: true,
		}}}
		w.await(l.t, "created", func() bool { return len(w.controls) > 0 })
		sides = append(sides, w)
	}
	l.once(name, req)
	var want []*mvccpb.Event
	begun := time.Now()
	for i, w := range sides {
		what := fmt.Sprintf("%s: events of watcher %d", name, i)
		w.awaitWithin(l.t, largePatience, what, func() bool { return w.counts[0] > 0 })
		l.t.Logf("%s after at most %v", what, time.Since(begun).Round(time.Millisecond))
		got := flatten(w.since(0, 0))
		if i == 0 {
			want = got
		}
		if len(got) < l.keys || !slices.EqualFunc(want, got, func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }) {
			l.t.Fatalf("%s: watcher %d got %d events, which are not etcd's %d", name, i, len(got), len(want))
		}
	}
}

func endOf(prefix string) []byte {
	return append([]byte(prefix[:len(prefix)-1]), prefix[len(prefix)-1]+1)
}

func op(req proto.Message) *pb.RequestOp {
	switch r := req.(type) {
	case *pb.PutRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	case *pb.RangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	case *pb.DeleteRangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: req.(*pb.TxnRequest)}}
}

func txnOf(reqs ...proto.Message) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for _, r := range reqs {
		txn.Success = append(txn.Success, op(r))
	}
	return txn
}

// over makes a read cover a prefix.
func over(prefix string, r *pb.RangeRequest) *pb.RangeRequest {
	r.Key, r.RangeEnd = []byte(prefix), endOf(prefix)
	return r
}

//longtest:costly
//longtest:search -kvdiff.large
func TestLargeReads(t *testing.T) {
	l := startLarge(t)
	for _, prefix := range []string{"one/", "two/"} {
		last := l.fill(prefix, 0)
		marker := &pb.PutRequest{Key: []byte("one")} // in the range of "one/"
		reads := []*pb.RangeRequest{
			{Limit: 10},
			{CountOnly: true},
			{Limit: 10, SortOrder: pb.RangeRequest_DESCEND},
			{Limit: 5000, SortOrder: pb.RangeRequest_DESCEND, KeysOnly: true},
			{Limit: 10, MinModRevision: last - 1},
			{Limit: 10, Revision: last - 1},
			{CountOnly: true, Revision: last - 1},
			{Limit: 10, SortOrder: pb.RangeRequest_ASCEND, SortTarget: pb.RangeRequest_VALUE},
			{},
		}
		for _, r := range reads {
			name := fmt.Sprintf("%s {%v}", prefix, r)
			over(prefix, r)
			l.everywhere(name, r)
			l.everywhere(name+" in a txn", txnOf(r))
			l.everywhere(name+" with a put", txnOf(marker, txnOf(r)))
		}
		for _, c := range []*pb.Compare{
			{Target: pb.Compare_MOD, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_ModRevision{ModRevision: last + 1}},
			{Target: pb.Compare_MOD, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_ModRevision{ModRevision: last}},
			{Target: pb.Compare_CREATE, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: 1}},
			{Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL, TargetUnion: &pb.Compare_Value{Value: []byte("x")}},
		} {
			name := fmt.Sprintf("%s if {%v}", prefix, c)
			c.Key, c.RangeEnd = []byte(prefix), endOf(prefix)
			l.everywhere(name, &pb.TxnRequest{Compare: []*pb.Compare{c}})
			l.everywhere(name+" then put", &pb.TxnRequest{Compare: []*pb.Compare{c}, Success: []*pb.RequestOp{op(marker)}})
		}
		l.everywhere(prefix+" reads after writes", txnOf(
			&pb.PutRequest{Key: l.key(prefix, 1), Value: []byte("new"), PrevKv: true},
			&pb.DeleteRangeRequest{Key: l.key(prefix, l.keys-3), RangeEnd: endOf(prefix), PrevKv: true},
			over(prefix, &pb.RangeRequest{Limit: 3}),
			over(prefix, &pb.RangeRequest{Limit: 3, SortOrder: pb.RangeRequest_DESCEND}),
		))
	}
}

//longtest:costly
//longtest:search -kvdiff.large
func TestLargeDeletes(t *testing.T) {
	l := startLarge(t)
	for p, prefix := range []string{"two/", "one/"} {
		all := func(prevKV bool) *pb.DeleteRangeRequest {
			return &pb.DeleteRangeRequest{Key: []byte(prefix), RangeEnd: endOf(prefix), PrevKv: prevKV}
		}
		// It reads what it deletes, deletes it in overlapping parts, and reads again.
		overlapping := txnOf(
			over(prefix, &pb.RangeRequest{Limit: 1}),
			&pb.DeleteRangeRequest{Key: l.key(prefix, 7), PrevKv: true},
			&pb.DeleteRangeRequest{Key: l.key(prefix, 3), RangeEnd: l.key(prefix, l.keys/2)},
			over(prefix, &pb.RangeRequest{Limit: 5}),
			txnOf(all(true)),
			over(prefix, &pb.RangeRequest{CountOnly: true}),
		)
		requests := []proto.Message{all(true), overlapping}[p : p+1]
		if *largeFlag { // each fill takes as many requests as a multiple of the nodes, so these go through all
			requests = []proto.Message{all(false), overlapping, all(true), all(true), all(true), all(true), all(true)}
		}
		for i, req := range requests {
			l.fill(prefix, 0)
			l.deletes(fmt.Sprintf("%s delete %d", prefix, i), prefix, req)
		}
	}
}

//longtest:search -kvdiff.large
func TestLargeLease(t *testing.T) {
	if !*largeFlag {
		t.Skip("needs -kvdiff.large")
	}
	l := startLarge(t)
	for i := range len(l.nodes) {
		id, prefix := int64(i+1), []string{"one/", "two/"}[i%2]
		l.once("grant", &pb.LeaseGrantRequest{ID: id, TTL: 3600})
		l.fill(prefix, id)
		l.everywhere("list the keys", &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
		l.deletes("revoke", prefix, &pb.LeaseRevokeRequest{ID: id})
	}
}
