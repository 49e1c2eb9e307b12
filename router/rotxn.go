package router

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// readOnlyTxn executes a Txn without writes, here or at the leader of its range.
func (c *Client) readOnlyTxn(
	ctx context.Context, req *pb.TxnRequest, spans []ids.Span, memory *eval.Allowance, t *timing,
) (proto.Message, error) {
	if r := c.remoteRangeOf(spans); r != nil {
		if resp, done, err := c.forwardRead(ctx, r, req, t); done {
			return resp, err
		}
	}
	return c.evaluateAsRead(ctx, req, spans, memory, t)
}

// evaluateAsRead evaluates a Txn on this node. It takes no locks: like a read, it fetches claims for all its ranges, and
// reads everything at the lowest of their revisions. The response is nil if the Txn would write.
func (c *Client) evaluateAsRead(
	ctx context.Context, req *pb.TxnRequest, spans []ids.Span, memory *eval.Allowance, t *timing,
) (proto.Message, error) {
	var resp proto.Message
	err := c.atOneRevision(ctx, req, spans, t, func(x *roTxn) error {
		leased := false
		var deferred []rangeRead
		memory.Reuse()
		env := eval.Env{
			State: eval.NewPaged(x), Self: x.at + 1, Current: x.at, Floor: x.floor, Fresh: true, Memory: memory,
			LeaseExists: func(int64) bool {
				// The Txn would put a key. Only the range of that key knows whether the lease exists.
				leased = true
				return true
			},
			Defer: func(r *pb.RangeRequest, resp *pb.RangeResponse) {
				deferred = append(deferred, rangeRead{r, cmp.Or(ids.Revision(max(r.Revision, 0)), x.at), resp})
			},
		}
		res, err := eval.Txn(&env, req)
		if leased || err == nil && res.Mutates {
			return nil // only ReadTxn passes a Txn that may write
		}
		if err == nil && len(deferred) > 0 {
			err = x.readDeferred(deferred, memory, proto.Size(res.Response))
		}
		if err == nil {
			resp = res.Response
		}
		return err
	})
	return resp, err
}

// sharesMax bounds the memory of a plan, in which each read may have a share of every range.
const sharesMax = 1 << 15

// readDeferred completes the Range operations that evaluation has left out. held is the size of the response so far.
func (x *roTxn) readDeferred(reads []rangeRead, memory *eval.Allowance, held int) error {
	var short error
	if x.keys = nil; memory != nil {
		x.limit.grow = func(bytes int) bool {
			short = memory.Reserve(int64(held + bytes))
			return short == nil
		}
	}
	for group := range slices.Chunk(reads, max(sharesMax/max(len(x.routes), 1), 1)) {
		if err := x.readRanges(group...); err != nil || short != nil {
			return cmp.Or(err, short)
		}
		held += x.limit.have
	}
	return nil
}

// View is for txn.Config.View: it calls fn with the spans of op as a linearizable read sees them.
func (c *Client) View(ctx context.Context, op proto.Message, spans []ids.Span, fn func(eval.Pager) error) error {
	return c.atOneRevision(ctx, op, spans, &timing{start: time.Now()}, func(x *roTxn) error { return fn(x) })
}

// atOneRevision calls fn with the state of spans at a current revision. If one of its reads fails and may
// succeed later, fn is called again with a newer state.
func (c *Client) atOneRevision(
	ctx context.Context, op proto.Message, spans []ids.Span, t *timing, fn func(*roTxn) error,
) error {
	x := &roTxn{client: c, class: budget.Writes, t: *t, op: op, spans: spans}
	x.ctx = deadlineContext{Context: ctx, at: t.start.Add(c.timeout)}
	defer x.ctx.release()
	err := x.untilDone(func(attempt int) (_ *Route, _ ids.NodeID, err error) {
		if err = x.begin(attempt); err == nil {
			err = fn(x)
		}
		return x.failed, x.asked, err
	})
	x.t.ranges = x.routes
	*t = x.t
	return err
}

// ReadTxn implements txn.Net.
func (c *Client) ReadTxn(ctx context.Context, req *pb.TxnRequest) (resp *pb.TxnResponse, ok bool, err error) {
	touched := eval.TxnSpans(req)
	t := timing{start: time.Now()}
	memory := &eval.Allowance{Broker: c.memory, Class: budget.Writes}
	defer memory.Grant.Done()
	msg, err := c.evaluateAsRead(ctx, req, slices.Concat(touched.Reads, touched.Writes), memory, &t)
	if err != nil || msg == nil {
		return nil, false, err
	}
	return msg.(*pb.TxnResponse), true, nil
}

// roTxn is an eval.Pager at the revision of a read-only Txn. It uses the routes, claims, timings and context of
// reader.
type roTxn struct {
	reader
	op    proto.Message
	spans []ids.Span // everything that the Txn may read

	at, floor ids.Revision
	keys      map[string]*prefetched // nil until the first key is read
	keyBytes  int                    // their size
}

// prefetched is a single key that was read along with another. Its response is nil once it has been evicted.
type prefetched struct {
	*part
	used bool
}

// begin chooses the revision of an attempt.
func (x *roTxn) begin(attempt int) error {
	x.keys, x.keyBytes, x.limit = nil, 0, readLimit{}
	if err := x.locate(); err != nil {
		return err
	}
	x.recheckLagging()
	if err := x.fetchClaims(attempt); err != nil {
		return err
	}
	if err := permittedAt(&x.ctx, x.claims...); err != nil {
		return err
	}
	x.at, x.floor = x.claimed()
	x.beginSettles(x.at, x.spans...)
	return nil
}

// locate finds the ranges of all spans, in key order and without duplicates.
func (x *roTxn) locate() error {
	x.routes = nil
	for _, s := range x.spans {
		routes, err := x.client.resolver.locate(&x.ctx, nil, s)
		if err != nil {
			return err
		}
		x.routes = append(x.routes, routes...)
	}
	slices.SortFunc(x.routes,
		func(a, b *Route) int { return bytes.Compare(a.desc.Span.Start, b.desc.Span.Start) })
	x.routes = slices.Compact(x.routes)
	for i, r := range x.routes {
		if i > 0 && r.desc.Span.Overlaps(x.routes[i-1].desc.Span) {
			return ErrNoRoute // the cache changed between two spans: try again
		}
	}
	x.t.on(x.routes[0])
	return nil
}

// Latest implements eval.Pager. If a key is deleted at the revision, Latest reports that it does not exist.
func (x *roTxn) Latest(key []byte, withValue bool) (v eval.Version, ok bool, err error) {
	i, err := x.routeOf(key)
	if err == nil && (x.keys == nil || x.keys[string(key)] == nil && x.slow(i)) {
		err = x.prefetch()
	}
	if err = cmp.Or(err, x.ctx.Err()); err != nil {
		return v, false, err
	}
	var p *part
	if k := x.keys[string(key)]; k != nil && k.resp != nil && (k.q.WithValue || !withValue) {
		p, k.used = k.part, true
	} else {
		p = &part{route: i, span: ids.Span{Start: key, End: ids.Next(key)}, at: x.at, q: eval.Query{WithValue: withValue}}
		if err = x.fetch([]*part{p}); k == nil && x.slow(i) {
			x.keys[string(key)] = &prefetched{part: &part{}} // too late to prefetch it
		}
	}
	if err != nil || len(p.resp.Kvs) == 0 {
		return v, false, err
	}
	return eval.VersionOf(p.resp.Kvs[0]), true, nil
}

// slow reports whether reading a key of a route waits for the network or the disk.
func (x *roTxn) slow(route int) bool { return !x.here(x.routes[route]) || x.client.disk.Cold() }

// prefetch reads the slow single keys of both branches in one round, as far as there is room. It reads each key at most once.
func (x *roTxn) prefetch() error {
	if x.keys == nil {
		x.keys = map[string]*prefetched{}
	}
	if !x.makeRoom() {
		return nil
	}
	var parts []*part
	for _, s := range x.spans {
		if i, err := x.routeOf(s.Start); err == nil && s.Single() && x.slow(i) && x.keys[string(s.Start)] == nil {
			p := &part{route: i, span: s, at: x.at}
			parts, x.keys[string(s.Start)] = append(parts, p), &prefetched{part: p}
		}
	}
	if len(parts) == 0 {
		return nil
	}
	plan := eval.PlanOf(x.op)
	for _, p := range parts {
		p.q.WithValue = plan.WantsValue(p.span.Start)
	}
	err := x.fetch(parts)
	for _, p := range parts {
		if x.keyBytes += sizeOf(p.resp.GetKvs()); p.resp == nil {
			delete(x.keys, string(p.span.Start))
		}
	}
	return err
}

// makeRoom evicts the keys that have been used if necessary, and reports whether more may be prefetched.
func (x *roTxn) makeRoom() bool {
	if x.keyBytes >= roundBytes.Get() {
		for _, k := range x.keys {
			if k.used {
				x.keyBytes, k.resp = x.keyBytes-sizeOf(k.resp.GetKvs()), nil
			}
		}
	}
	return x.keyBytes < roundBytes.Get()
}

// Split implements eval.Pager. Scans divide their spans themselves.
func (x *roTxn) Split(s ids.Span) ([]ids.Span, error) { return []ids.Span{s}, nil }

// Page implements eval.Pager.
func (x *roTxn) Page(span ids.Span, at ids.Revision, q eval.Query) (kvs []*mvccpb.KeyValue, more bool, err error) {
	q.Limit, q.SkipCount = min(q.Limit, chunkKeysMax)+1, true
	if q.Top.Keep > 0 {
		q.Limit = math.MaxInt64 // only its size ends a page of selected keys
	}
	s, err := x.newScan(cmp.Or(at, x.at), q, span)
	if err != nil {
		return nil, false, err
	}
	x.limit = readLimit{most: localPageBytes.Get(), grow: func(int) bool {
		page, _ := s.result()
		return len(page.KVs) == 0
	}}
	err = x.run(s)
	x.limit = readLimit{}
	page, complete := s.result()
	return page.KVs, !complete || int64(len(page.KVs)) >= q.Limit, err
}

// Count implements eval.Pager.
func (x *roTxn) Count(spans []ids.Span, at ids.Revision) (counts []int64, err error) {
	scans := make([]*scan, len(spans))
	for i, span := range spans {
		if scans[i], err = x.newScan(cmp.Or(at, x.at), eval.Query{CountOnly: true}, span); err != nil {
			return nil, err
		}
	}
	err = x.run(scans...)
	for _, s := range scans {
		all, _ := s.result()
		counts = append(counts, all.Count)
	}
	return counts, err
}
