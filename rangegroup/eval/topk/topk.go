// Package topk selects the result of a sorted Range with a limit, without holding the other keys. Selection composes:
// each range selects from its keys, and the client's node selects from theirs.
//
// etcd leaves the order of ties to an unstable sort, whose result depends on every key of the span. To match it, a
// selection drops nothing while its input is small. Beyond that, ties are in key order.
package topk

import (
	"bytes"
	"cmp"
	"container/heap"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// SmallKeys is the number of keys up to which an input is small. It affects only the order of ties.
var SmallKeys = threshold.New("topk.SmallKeys", 128, 2)

// smallBytes is the size up to which an input is small.
const smallBytes = 4 << 20

// Order is a sort order, and how many of its first keys are needed.
type Order struct {
	Target     pb.RangeRequest_SortTarget
	Descending bool
	Keep       int64 // 0: all
}

// Compare orders two keys by the target alone.
func (o Order) Compare(a, b *mvccpb.KeyValue) int {
	if o.Descending {
		a, b = b, a
	}
	switch o.Target {
	case pb.RangeRequest_VERSION:
		return cmp.Compare(a.Version, b.Version)
	case pb.RangeRequest_CREATE:
		return cmp.Compare(a.CreateRevision, b.CreateRevision)
	case pb.RangeRequest_MOD:
		return cmp.Compare(a.ModRevision, b.ModRevision)
	case pb.RangeRequest_VALUE:
		return bytes.Compare(a.Value, b.Value)
	}
	return byKey(a, b)
}

func byKey(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) }

// rank is Compare with ties in key order.
func (o Order) rank(a, b *mvccpb.KeyValue) int {
	if order := o.Compare(a, b); order != 0 {
		return order
	}
	return byKey(a, b)
}

// Sort sorts the keys that were selected from a span of count keys. They must be in key order.
func (o Order) Sort(kvs []*mvccpb.KeyValue, count int64) {
	if o.Keep > 0 && int64(len(kvs)) >= o.Keep && count > int64(SmallKeys.Get()) {
		slices.SortFunc(kvs, o.rank)
	} else {
		slices.SortFunc(kvs, o.Compare)
	}
}

// Select returns the keys that a Selection keeps. Both lists are in key order.
func (o Order) Select(kvs []*mvccpb.KeyValue) []*mvccpb.KeyValue {
	if o.Keep == 0 || int64(len(kvs)) <= o.Keep {
		return kvs
	}
	s := New(o)
	for _, kv := range kvs {
		s.Add(kv)
	}
	return s.Finish()
}

// PeakBytes returns how large a Selection gets if all keys have the given size.
func (o Order) PeakBytes(each int64) int64 {
	return max(min(o.Keep, 1<<32)*each, min(int64(SmallKeys.Get())*each, smallBytes))
}

// Size is about what a key takes in a response.
func Size(kv *mvccpb.KeyValue) int { return len(kv.Key) + len(kv.Value) + 64 }

// Selection keeps the first Order.Keep of the keys that are added to it.
type Selection struct {
	kept     lastOnTop
	bytes    int
	dropping bool // the input is no longer small, and kept is a heap
}

// New returns an empty selection. o.Keep must be positive.
func New(o Order) *Selection { return &Selection{kept: lastOnTop{Order: o}} }

// Rejects reports whether Add would drop a key at once, so that the caller need not copy it.
func (s *Selection) Rejects(kv *mvccpb.KeyValue) bool {
	return s.dropping && s.kept.rank(kv, s.kept.kvs[0]) > 0
}

// Add offers a key, which the selection may retain.
func (s *Selection) Add(kv *mvccpb.KeyValue) {
	h := &s.kept
	h.Push(kv)
	s.bytes += Size(kv)
	switch n := h.Len(); {
	case s.dropping:
		heap.Fix(h, n-1)
	case int64(n) > h.Keep && (n > SmallKeys.Get() || s.bytes > smallBytes):
		s.dropping = true
		heap.Init(h)
	}
	for s.dropping && int64(h.Len()) > h.Keep {
		s.bytes -= Size(heap.Pop(h).(*mvccpb.KeyValue))
	}
}

// Held returns the number and the size of the keys in the selection.
func (s *Selection) Held() (keys, bytes int) { return s.kept.Len(), s.bytes }

// Finish ends the selection, and returns its keys in key order.
func (s *Selection) Finish() []*mvccpb.KeyValue {
	slices.SortFunc(s.kept.kvs, byKey)
	return s.kept.kvs
}

// lastOnTop is a heap.Interface whose top is the next key to drop.
type lastOnTop struct {
	Order
	kvs []*mvccpb.KeyValue
}

func (h *lastOnTop) Len() int           { return len(h.kvs) }
func (h *lastOnTop) Less(i, j int) bool { return h.rank(h.kvs[i], h.kvs[j]) > 0 }
func (h *lastOnTop) Swap(i, j int)      { h.kvs[i], h.kvs[j] = h.kvs[j], h.kvs[i] }
func (h *lastOnTop) Push(kv any)        { h.kvs = append(h.kvs, kv.(*mvccpb.KeyValue)) }

func (h *lastOnTop) Pop() any {
	last := len(h.kvs) - 1
	kv := h.kvs[last]
	h.kvs = slices.Delete(h.kvs, last, last+1)
	return kv
}
