package sim

// This file has the key-value workload of TestSwarm.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// streamedRange is a Range request that is sent with RangeStream.
type streamedRange struct{ *pb.RangeRequest }

// send sends a key-value request of any kind, and records it in the ledger.
func (r *swarmRun) send(ctx context.Context, n *Node, request any) *ledgerEntry {
	stream, streamed := request.(streamedRange)
	if streamed {
		request = stream.RangeRequest
	}
	e := r.beginRequest(n, request)
	e.streamed = streamed
	var resp interface{ GetHeader() *pb.ResponseHeader }
	kv := r.at(n).kv()
	switch req := request.(type) {
	case *pb.PutRequest:
		resp, e.err = kv.Put(ctx, req)
	case *pb.DeleteRangeRequest:
		resp, e.err = kv.DeleteRange(ctx, req)
	case *pb.TxnRequest:
		resp, e.err = kv.Txn(ctx, req)
	case *pb.RangeRequest:
		if streamed {
			resp, e.err = r.at(n).rangeStream(ctx, req)
		} else {
			resp, e.err = kv.Range(ctx, req)
		}
	}
	if e.ended, e.compacting = time.Now(), r.w.compactAsked.Load(); e.err == nil {
		e.revision = resp.GetHeader().GetRevision()
		e.resp = &pb.TxnResponse{Succeeded: true, Responses: []*pb.ResponseOp{asResponseOp(resp)}}
		e.wrote = stripHeaders(e.resp)
		r.saw(e.revision)
	}
	r.ledger.locked(func() { r.ledger.requests = append(r.ledger.requests, e) })
	return e
}

func (r *swarmRun) beginRequest(n *Node, request any) *ledgerEntry {
	e := &ledgerEntry{
		began: time.Now(), seen: r.w.seen(), node: n.index, compacted: r.w.compactDone.Load(),
		req: &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(request)}}, restarts: n.points.deaths.Load(),
	}
	r.ledger.locked(func() { r.ledger.begun = append(r.ledger.begun, e) })
	for _, op := range leafOps(e.req) {
		if put := op.GetRequestPut(); put != nil {
			r.c.floors.begin(&history.Op{Value: string(put.Value)}, e.seen)
			r.ledger.locked(func() {
				if l := r.ledger.leaseLocked(put.Lease); l != nil {
					l.keys = append(l.keys, string(put.Key))
				}
			})
		}
	}
	return e
}

// saw records that a client has seen a revision.
func (r *swarmRun) saw(revision int64) {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	r.w.newest = max(r.w.newest, revision)
}

// newPut returns a put of a value that no other request has.
func (r *swarmRun) newPut(key string, lease int64) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: fmt.Append(nil, r.w.values.Add(1)), Lease: lease}
}

func listAllKeys() *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd)}
}

// request sends one random request. Some clients give up early, and some read what they have just written.
func (r *swarmRun) request(ctx context.Context, n *Node, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, oneOf(rng, 8*r.opt.Delay, 200*time.Millisecond, time.Second, time.Second, time.Minute))
	defer cancel()
	g := requestSource{r, rng}
	if e := r.send(ctx, n, g.request()); e.wrote && rng.IntN(4) == 0 {
		read := g.read()
		read.Serializable = true
		r.send(ctx, n, read)
	}
}

// burst sends similar requests to one node at once, so that they conflict or share batches.
func (r *swarmRun) burst(ctx context.Context, n *Node, rng *rand.Rand) {
	g := requestSource{r, rng}
	next := oneOf(rng, g.request, g.simpleTxn, g.simpleTxn,
		func() any { return g.put(g.hotKey()) }, func() any { return &pb.RangeRequest{Key: []byte(g.hotKey())} })
	r.sendAtOnce(ctx, n, 3+rng.IntN(10), next)
}

func (r *swarmRun) sendAtOnce(ctx context.Context, n *Node, count int, next func() any) {
	var wg sync.WaitGroup
	for range count {
		req := next()
		wg.Go(func() { r.send(ctx, n, req) })
	}
	wg.Wait()
}

// crowd sends similar requests to several nodes at once: transactions that one coordinator can batch, or gets of one key.
func (r *swarmRun) crowd(ctx context.Context, _ *Node, rng *rand.Rand) {
	g := requestSource{r, rng}
	txn := func() any {
		return g.txn(func() any {
			put, list := g.put(g.hotKey()), g.read()
			list.Key, list.RangeEnd, list.Revision = put.Key, []byte(string(put.Key)+"0"), 0
			return oneOf[any](rng, put, put, put, list, &pb.DeleteRangeRequest{Key: put.Key, PrevKv: g.oneIn(2)})
		})
	}
	get := func() any {
		read := g.read()
		read.Key, read.RangeEnd = []byte(Key(25)), nil
		return read
	}
	next := oneOf(rng, txn, txn, g.simpleTxn, get)
	var wg sync.WaitGroup
	for range 3 {
		n := oneOf(rng, r.c.staying()...)
		for range 5 {
			req := next()
			wg.Go(func() { r.send(ctx, n, req) })
		}
	}
	wg.Wait()
}

// countPast counts a wide span at any revision since the last compaction.
func (r *swarmRun) countPast(ctx context.Context, n *Node, rng *rand.Rand) {
	req, floor := listAllKeys(), max(r.w.compactAsked.Load(), 1)
	if rng.IntN(2) == 0 {
		req.Key = []byte(swarmKey(rng.IntN(swarmKeys)))
	}
	req.CountOnly, req.Limit, req.Revision = rng.IntN(2) == 0, 1, floor+rng.Int64N(max(r.w.seen()-floor, 1))
	r.send(ctx, n, req)
}

// paginate lists all keys in pages at one revision, as Kubernetes does.
func (r *swarmRun) paginate(ctx context.Context, n *Node, rng *rand.Rand) {
	key, limit, revision := keysStart, 5+rng.Int64N(20), int64(0)
	for {
		e := r.send(ctx, n, &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(keysEnd), Limit: limit, Revision: revision})
		if e.err != nil {
			return
		}
		page := e.resp.Responses[0].GetResponseRange()
		if !page.More || len(page.Kvs) == 0 {
			return
		}
		if key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"; revision == 0 {
			revision = e.revision
		}
	}
}

// compact compacts recent history. The read proves that some replica of each range has applied that history, so it
// reaches the archive first.
func (r *swarmRun) compact(ctx context.Context, n *Node, rng *rand.Rand) {
	resp, err := r.at(n).kv().Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: true})
	at := resp.GetHeader().GetRevision()
	if !r.on["head-compaction"] {
		at -= oneOf[int64](rng, 0, 5, 40)
	}
	if asked := r.w.compactAsked.Load(); err != nil || at <= asked || !r.w.compactAsked.CompareAndSwap(asked, at) {
		return
	}
	r.watchers.archiveSoon()
	_, err = r.at(n).kv().Compact(ctx, &pb.CompactionRequest{Revision: at, Physical: rng.IntN(4) == 0})
	if r.c.Logf("compact at %d: %v", at, err); err == nil {
		r.w.compactDone.Store(at)
	} else if same(err, rpctypes.ErrGRPCFutureRev) {
		r.errorf("node %d rejects a compaction at %d, which it has read: %v", n.index, at, err)
	}
}

// swarmKeys is the number of keys of the workload. Each Key, at which ranges may split, is followed by three more.
const swarmKeys = 4 * Keys

func swarmKey(i int) string {
	if i%4 == 0 {
		return Key(i / 4)
	}
	return fmt.Sprintf("%s/%d", Key(i/4), i%4)
}

// requestSource draws valid requests.
type requestSource struct {
	run *swarmRun
	*rand.Rand
}

func (g requestSource) oneIn(n int) bool { return g.IntN(n) == 0 }
func (g requestSource) key() string      { return swarmKey(g.IntN(swarmKeys)) }
func (g requestSource) hotKey() string   { return oneOf(g.Rand, Key(1), Key(25), g.key(), g.key()) }

// revision returns a recent revision, or one of the next few.
func (g requestSource) revision() int64 { return max(1, g.run.w.seen()+3-g.Int64N(30)) }

func (g requestSource) span(most int) (key, end []byte) {
	if g.oneIn(3) {
		return []byte(g.hotKey()), nil
	}
	i := g.IntN(swarmKeys)
	return []byte(swarmKey(i)), []byte(swarmKey(i + g.IntN(most))) // sometimes empty
}

func (g requestSource) request() any {
	switch p := g.IntN(100); {
	case p < 25:
		return g.put(g.hotKey())
	case p < 32:
		return g.delete()
	case p < 52:
		return g.read()
	case p < 55:
		read := g.read()
		return streamedRange{&pb.RangeRequest{
			Key: read.Key, RangeEnd: read.RangeEnd, Limit: read.Limit, Revision: read.Revision, KeysOnly: read.KeysOnly,
		}}
	case p < 63:
		return g.fill()
	case p < 75:
		return g.simpleTxn()
	case p < 80:
		return g.txn(func() any { return g.read() })
	}
	return g.txn(g.op)
}

func (g requestSource) put(key string) *pb.PutRequest {
	r := g.run.newPut(key, 0)
	switch r.PrevKv = g.oneIn(3); g.IntN(24) {
	case 0:
		r.IgnoreLease = true
	case 1:
		r.IgnoreValue, r.Value = true, nil
	case 2:
		r.Value = append(r.Value, strings.Repeat(".", g.IntN(1500))...)
	case 3:
		if g.run.on["large-values"] {
			r.Value = append(r.Value, strings.Repeat(".", 4200)...) // goes to a blob file
		}
	case 4, 5, 6, 7:
		r.Lease = g.run.recentLease(g.Rand)
	}
	return r
}

func (g requestSource) delete() *pb.DeleteRangeRequest {
	r := &pb.DeleteRangeRequest{PrevKv: g.oneIn(2)}
	r.Key, r.RangeEnd = g.span(oneOf(g.Rand, 6, 30))
	return r
}

func (g requestSource) read() *pb.RangeRequest {
	r := listAllKeys()
	if !g.oneIn(6) {
		r.Key, r.RangeEnd = g.span(60)
	}
	r.Limit, r.KeysOnly, r.CountOnly, r.Serializable = oneOf[int64](g.Rand, 0, 0, 1, 2, 7), g.oneIn(4), g.oneIn(6), g.oneIn(5)
	if r.SortOrder = pb.RangeRequest_SortOrder(g.IntN(3)); r.SortOrder != pb.RangeRequest_NONE && g.oneIn(2) {
		r.SortTarget = pb.RangeRequest_SortTarget(g.IntN(5))
	}
	if g.oneIn(4) {
		*oneOf(g.Rand, &r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision) = g.revision()
	}
	if g.oneIn(5) {
		r.Revision = g.revision()
	}
	return r
}

// fill puts many neighboring keys, often with one lease.
func (g requestSource) fill() *pb.TxnRequest {
	req, first, lease := &pb.TxnRequest{}, g.IntN(swarmKeys), oneOf(g.Rand, 0, g.run.recentLease(g.Rand))
	for i := range 1 + g.IntN(20) {
		req.Success = append(req.Success, asRequestOp(g.run.newPut(swarmKey((first+i)%swarmKeys), lease)))
	}
	return req
}

// simpleTxn draws a transaction on single keys, which a coordinator can batch.
func (g requestSource) simpleTxn() any {
	req := g.txn(func() any {
		key := g.hotKey()
		put := g.run.newPut(key, 0)
		return oneOf[any](g.Rand, put, put, put, &pb.RangeRequest{Key: put.Key}, &pb.DeleteRangeRequest{Key: put.Key, PrevKv: true})
	})
	for _, c := range req.Compare {
		c.RangeEnd = nil
	}
	return req
}

func (g requestSource) op() any {
	switch p := g.IntN(12); {
	case p < 2:
		return g.delete()
	case p < 6:
		return g.read()
	case p < 7:
		return g.txn(func() any { return oneOf[any](g.Rand, g.read(), g.put(g.key())) })
	}
	return g.put(g.hotKey())
}

func (g requestSource) txn(op func() any) *pb.TxnRequest {
	for {
		req := &pb.TxnRequest{}
		for range 1 + g.IntN(4) {
			req.Success = append(req.Success, asRequestOp(op()))
		}
		for range g.IntN(3) {
			req.Compare, req.Failure = append(req.Compare, g.compare()), append(req.Failure, asRequestOp(op()))
		}
		if !same(eval.CheckTxn(req, eval.DefaultLimits), rpctypes.ErrGRPCDuplicateKey) {
			return req
		}
	}
}

func (g requestSource) compare() *pb.Compare {
	c := &pb.Compare{Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	switch c.Key, c.RangeEnd = g.span(30); c.Target {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: g.Int64N(3)}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: oneOf(g.Rand, 0, g.revision())}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.revision()}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: fmt.Append(nil, g.IntN(10))}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: oneOf(g.Rand, 0, g.run.recentLease(g.Rand))}
	}
	return c
}
