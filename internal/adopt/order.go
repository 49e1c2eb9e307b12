package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ordered reports whether a key may be part of a lock or an election, which rank keys by their create revisions. Each
// such key costs a transaction. Kubernetes has leases on all its Events, but never reads a create revision.
func ordered(kv *mvccpb.KeyValue) bool {
	return kv.Lease != 0 && !bytes.HasPrefix(kv.Value, []byte("k8s\x00")) && !bytes.HasPrefix(kv.Value, []byte("k8s:enc:"))
}

const (
	queueBytesMax  = 1 << 30
	queuedOverhead = 200 // bytes of memory for a key, besides its name and value
)

var errQueueFull = errors.New("the keys with leases need more than 1 GiB of memory: adopt smaller prefixes, and cut them together")

// creationQueue holds the ordered keys that the destination lacks, until all that precede them are known.
type creationQueue struct {
	kvs   map[string]*mvccpb.KeyValue
	bytes int64
	added int // in this step, which must create more than that for the queue to shrink
}

func (q *creationQueue) add(kv *mvccpb.KeyValue) error {
	if q.kvs == nil {
		q.kvs = map[string]*mvccpb.KeyValue{}
	}
	q.kvs[string(kv.Key)] = kv
	q.added++
	if q.bytes += size(kv) + queuedOverhead; q.bytes > queueBytesMax {
		return errQueueFull
	}
	return nil
}

func (q *creationQueue) remove(key string) bool {
	kv, ok := q.kvs[key]
	if ok {
		delete(q.kvs, key)
		q.bytes -= size(kv) + queuedOverhead
	}
	return ok
}

// createQueued creates up to n of the oldest queued keys, each at its own revision.
func (s *session) createQueued(ctx context.Context, n int) error {
	kvs := slices.SortedFunc(maps.Values(s.queue.kvs), func(a, b *mvccpb.KeyValue) int {
		return cmp.Or(cmp.Compare(a.CreateRevision, b.CreateRevision), bytes.Compare(a.Key, b.Key))
	})
	s.queue.added = 0
	for _, kv := range kvs[:min(n, len(kvs))] {
		if err := s.write(ctx, []*pb.RequestOp{putOp(s.dst.key(kv.Key), kv.Value, kv.Lease)}); err != nil {
			return err
		}
		s.queue.remove(string(kv.Key))
	}
	return nil
}
