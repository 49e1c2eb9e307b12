package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ordered reports whether a key may be part of a lock or an election, which rank keys by their create revisions. Each
// such key may cost a transaction. Kubernetes has leases on all its Events, but never reads a create revision.
func ordered(kv *mvccpb.KeyValue) bool {
	return kv.Lease != 0 && !bytes.HasPrefix(kv.Value, []byte("k8s\x00")) && !bytes.HasPrefix(kv.Value, []byte("k8s:enc:"))
}

const (
	queueBytesMax = 1 << 30
	// These keep a series within etcd's default for --max-txn-ops, which applies to the sum of its levels.
	stepKeysMax    = 16
	stepsMax       = 92
	queuedOverhead = 200 // bytes of memory for a key, besides its name and value
)

var errQueueFull = errors.New("the keys with leases need more than 1 GiB of memory: adopt smaller prefixes, and cut them together")

// creationQueue holds the ordered keys that must be created, until all that precede them are known.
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

// createQueued creates up to n of the oldest queued keys, each after its older rivals.
func (s *session) createQueued(ctx context.Context, n int) error {
	kvs := slices.SortedFunc(maps.Values(s.queue.kvs), func(a, b *mvccpb.KeyValue) int {
		return cmp.Or(cmp.Compare(a.CreateRevision, b.CreateRevision), bytes.Compare(a.Key, b.Key))
	})
	s.queue.added = 0
	kvs = kvs[:min(n, len(kvs))]
	for batch := txnOpsMax; len(kvs) > 0; {
		batch = min(batch, len(kvs), cmp.Or(s.seriesKeysMax, batch))
		for i, total := 0, int64(0); i < batch; i++ { // a rejected request would have vacated its keys in vain
			if total += size(kvs[i]); total > txnBytesMax/2 {
				batch = max(i, 1)
			}
		}
		created, err := s.create(ctx, kvs[:batch])
		if batch > 1 && tooLarge(err) {
			s.seriesKeysMax = batch / 2
			continue
		} else if err != nil {
			return withRemedy(err)
		}
		for _, kv := range kvs[:created] {
			s.queue.remove(string(kv.Key))
		}
		kvs, batch = kvs[created:], 2*created
	}
	return nil
}

// create creates some of the first keys with one request, and returns how many. It may have created more, which the
// next call replaces.
func (s *session) create(ctx context.Context, kvs []*mvccpb.KeyValue) (created int, _ error) {
	var steps [][]*pb.RequestOp
	all := kvs
	for len(kvs) > 0 && len(steps) < stepsMax {
		var ops []*pb.RequestOp
		for i, kv := range kvs[:min(len(kvs), stepKeysMax)] {
			if slices.ContainsFunc(kvs[:i], func(older *mvccpb.KeyValue) bool { return rivals(older.Key, kv.Key) }) {
				break
			}
			ops = append(ops, putOp(s.dst.key(kv.Key), kv.Value, kv.Lease))
		}
		steps, kvs = append(steps, ops), kvs[len(ops):]
	}
	if err := s.vacate(ctx, all[:len(all)-len(kvs)], len(steps) > 2); err != nil {
		return 0, err
	}
	if created = len(steps[0]); len(steps) == 1 {
		return created, s.commit(ctx, steps[0]...)
	}
	resp, err := commitAll(ctx, []*session{s}, append(steps[0], gate.Series(steps[1:])))
	if err != nil {
		return 0, err
	}
	for i, step := range gate.StepsDone(resp) {
		created, s.created = created+len(steps[1+i]), step.GetResponseTxn().GetHeader().GetRevision()
	}
	return created, nil
}

// vacate deletes keys, because only a new key gets a new create revision. It comes right before their creation, so that
// an interrupted copy lacks few of them.
//
// With register, it first puts one key of each lease. A range must register with a lease before it attaches a key, and
// soon drops an unused registration. In a series, each step that waits for one would be overtaken by the next.
func (s *session) vacate(ctx context.Context, kvs []*mvccpb.KeyValue, register bool) error {
	var puts, deletes []*pb.RequestOp
	seen := map[int64]bool{}
	for _, kv := range kvs {
		key := s.dst.key(kv.Key)
		if deletes = append(deletes, deleteOp(key, nil)); register && !seen[kv.Lease] {
			seen[kv.Lease], puts = true, append(puts, putOp(key, kv.Value, kv.Lease))
		}
	}
	if err := s.write(ctx, puts); err != nil {
		return err
	}
	return s.write(ctx, deletes)
}

// rivals reports whether one lock may rank two keys. A lock ranks all keys below its directory.
func rivals(a, b []byte) bool {
	return bytes.HasPrefix(a, lockDir(b)) || bytes.HasPrefix(b, lockDir(a))
}

// lockDir returns the parent of a key, without the subdirectories of etcd's RWMutex.
func lockDir(key []byte) []byte {
	dir := key[:bytes.LastIndexByte(key, '/')+1]
	return bytes.TrimSuffix(bytes.TrimSuffix(dir, []byte("read/")), []byte("write/"))
}
