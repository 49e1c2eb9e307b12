package rangeclient

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// readOnlyTxn executes a read-only cross-range Txn. It takes no locks: like a read, it fetches claims for all its
// ranges, and reads everything at the lowest of their revisions. The response is nil if the Txn would write.
func (c *Client) readOnlyTxn(
	ctx context.Context, req *pb.TxnRequest, spans []ids.Span, memory *eval.Allowance, t *timing,
) (proto.Message, error) {
	var resp proto.Message
	err := c.atOneRevision(ctx, req, spans, t, func(x *roTxn) error {
		leased := false
		memory.Reuse()
		env := eval.Env{
			State: eval.NewPaged(x), Self: x.at + 1, Current: x.at, Floor: x.floor, Fresh: true, Memory: memory,
			LeaseExists: func(int64) bool {
				// The Txn would put a key. Only the range of that key knows whether the lease exists.
				leased = true
				return true
			},
		}
		res, err := eval.Txn(&env, req)
		if leased || err == nil && res.Mutates {
			return nil // only ReadTxn passes a Txn that may write
		}
		resp = res.Response
		return err
	})
	return resp, err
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
	x := &roTxn{reader: reader{client: c, t: *t}, op: op, spans: spans}
	x.ctx = deadlineContext{Context: ctx, at: t.start.Add(c.timeout)}
	defer x.ctx.release()
	err := x.untilDone(func(attempt int) (_ *Route, _ ids.NodeID, err error) {
		x.failed, x.asked = nil, 0
		if err = x.begin(attempt); err == nil {
			begun := time.Now()
			err = fn(x)
			x.t.read.add(time.Since(begun), x.routes[0], c.self)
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
	msg, err := c.readOnlyTxn(ctx, req, slices.Concat(touched.Reads, touched.Writes), memory, &t)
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
	// early has single keys that are being prefetched from other nodes, so that a Txn with many keys waits for one
	// round trip instead of one per key.
	early map[string]*otherRead
	// local has those of local replicas. It is nil until the disk is found to be cold.
	local map[string]*keyRead
	// The range and the node that the error of a read comes from.
	failed *Route
	asked  ids.NodeID
}

func (x *roTxn) fail(r *Route, asked ids.NodeID, err error) error {
	x.failed, x.asked = r, asked
	return err
}

// begin chooses the revision of an attempt, and waits until the local replicas can be read there.
func (x *roTxn) begin(attempt int) error {
	client := x.client
	if err := x.locate(); err != nil {
		return err
	}
	x.recheckLagging()
	x.tickets, x.claims = client.askLeaders(x.tickets[:0], x.routes, attempt), x.claims[:0]
	begun := time.Now()
	for i := range x.tickets {
		c, err := client.awaitClaim(&x.ctx, x.routes[i:], x.tickets[i:], attempt)
		t := x.tickets[i]
		now := time.Now()
		x.t.claim.add(now.Sub(begun), x.routes[i], t.asked)
		if begun = now; err != nil {
			return x.fail(x.routes[i], t.asked, err)
		}
		x.claims = append(x.claims, c)
		if i == 0 {
			x.at, x.floor = c.Revision, c.Floor
		}
		x.at, x.floor = min(x.at, c.Revision), max(x.floor, c.Floor)
	}
	if err := permittedAt(&x.ctx, x.claims...); err != nil {
		return err
	}
	x.askEarly()
	return x.catchUp()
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

// catchUp waits until the local replicas have applied everything at or below the revision.
func (x *roTxn) catchUp() error {
	x.settles = make([]*settlement, len(x.routes))
	for i, r := range x.routes {
		c := &x.claims[i]
		if !x.here(r) || len(c.Locked) == 0 {
			continue
		}
		if spans, _ := lockedBelow(c, x.spans, x.at); len(spans) > 0 {
			x.settles[i] = x.client.settle(x.ctx.real(), r.desc.ID, c, x.tickets[i].asked, spans, x.at)
		}
	}
	for i, r := range x.routes {
		if !x.here(r) {
			continue
		}
		index, asked, err := x.settled(&x.ctx, i)
		if err != nil {
			return x.fail(r, asked, err)
		}
		begun := time.Now()
		err = x.waitApplied(r.desc.ID, index)
		x.t.apply.add(time.Since(begun), r, x.client.self)
		if err != nil {
			return x.fail(r, x.client.self, err)
		}
	}
	return nil
}

// routeOf returns the range of a key of the txn.
func (x *roTxn) routeOf(key []byte) *Route {
	i := x.position(key)
	if i >= 0 && bytes.Compare(key, x.routes[i].desc.Span.End) < 0 {
		return x.routes[i]
	}
	return nil
}

// position returns the index of the last route that starts at or before a key, or -1.
func (x *roTxn) position(key []byte) int {
	return sort.Search(len(x.routes), func(i int) bool { return bytes.Compare(key, x.routes[i].desc.Span.Start) < 0 }) - 1
}

// earlyBytes limits the prefetched responses that one Txn keeps.
var earlyBytes = threshold.New("rangeclient.earlyBytes", 4<<20, 100)

// errNotKept replaces a prefetched response beyond earlyBytes. The key is read again when it is needed.
var errNotKept = errors.New("the answer was not kept")

// askEarly prefetches the single keys that have no local replica.
func (x *roTxn) askEarly() {
	x.early, x.local = nil, nil
	var plan eval.Plan
	var room *atomic.Int64
	for _, s := range x.spans {
		r := x.routeOf(s.Start)
		if !s.Single() || r == nil || x.here(r) || x.early[string(s.Start)] != nil {
			continue
		}
		if x.early == nil {
			x.early, plan, room = make(map[string]*otherRead), eval.PlanOf(x.op), new(atomic.Int64)
			room.Store(int64(earlyBytes.Get()))
		}
		q := eval.Query{Limit: 1, WithValue: plan.WantsValue(s.Start)}
		x.early[string(s.Start)] = x.askOther(r, s, x.at, q, room)
	}
}

// otherRead is an asynchronous read on another node.
type otherRead struct {
	asked  ids.NodeID
	values bool        // the keys have their values
	answer chan answer // capacity 1
	taken  bool
	resp   pb.RangeResponse // More is set if the other node truncated it
}

// askOther requests a page or a count, as eval.Pager defines them, from another node. If room is set, the size of the
// response is subtracted from it, and a response that does not fit is dropped.
func (x *roTxn) askOther(r *Route, s ids.Span, at ids.Revision, q eval.Query, room *atomic.Int64) *otherRead {
	// The call carries the part's span, so the request's own span only has to be valid. Unless q is KeysOnly, a
	// span's values are read too, because a keys-only response omits the leases.
	req := &pb.RangeRequest{
		Key: []byte{0}, RangeEnd: []byte{0}, Limit: q.Limit, CountOnly: q.CountOnly, KeysOnly: q.KeysOnly,
		MinModRevision: q.MinMod, MaxModRevision: q.MaxMod, MinCreateRevision: q.MinCreate, MaxCreateRevision: q.MaxCreate,
	}
	if q.Top.Keep > 0 {
		req.Limit, req.SortTarget, req.SortOrder = q.Top.Keep-1, q.Top.Target, pb.RangeRequest_ASCEND
	}
	if q.Reverse || q.Top.Keep > 0 && q.Top.Descending {
		req.SortOrder = pb.RangeRequest_DESCEND
	}
	if s.Single() && !q.WithValue && !q.KeysOnly && !q.CountOnly {
		// This asks for the lease without the value; see serveRead.
		req.RangeEnd, req.KeysOnly, req.SortTarget = nil, true, pb.RangeRequest_VALUE
	}
	choice := x.choose(r, x.guess)
	o := &otherRead{asked: choice.Node, values: !req.KeysOnly, answer: make(chan answer, 1)}
	part := callPart{at: at, span: s, skipCount: true, index: indexFor(&x.claims[x.position(s.Start)], s, at)}
	x.client.askReplica(&x.ctx, r, choice, req, part, func(b []byte, err error) {
		if size := int64(len(b)); room != nil && err == nil && room.Add(-size) < 0 {
			room.Add(size)
			b, err = nil, errNotKept
		}
		o.answer <- answer{bytes: b, err: err}
	})
	return o
}

// takeOther waits for the response to askOther. It may be called again for the same read.
func (x *roTxn) takeOther(r *Route, o *otherRead) (*pb.RangeResponse, error) {
	if o.taken {
		return &o.resp, nil
	}
	var a answer
	select {
	case a = <-o.answer:
	case <-x.ctx.Done():
		a.err = x.ctx.Err()
	}
	if errors.Is(a.err, errNotKept) {
		return nil, a.err
	}
	if a.err == nil {
		a.err = decodeReply(a.bytes, &o.resp)
	}
	if a.err != nil {
		return nil, x.fail(r, o.asked, a.err)
	}
	o.taken = true
	return &o.resp, nil
}

// Latest implements eval.Pager. If a key is deleted at the revision, Latest reports that it does not exist.
func (x *roTxn) Latest(key []byte, withValue bool) (v eval.Version, ok bool, err error) {
	r := x.routeOf(key)
	if r == nil {
		return v, false, ErrNoRoute
	}
	if x.local == nil && x.client.disk.Cold() {
		if err := x.readEarly(); err != nil {
			return v, false, err
		}
	}
	var kvs []*mvccpb.KeyValue
	err = errNotKept
	if l := x.local[string(key)]; l != nil && l.err == nil && (l.q.WithValue || !withValue) {
		kvs, err = l.part.KVs, nil
	} else if o := x.early[string(key)]; o != nil && (o.values || !withValue) {
		var resp *pb.RangeResponse
		resp, err = x.takeOther(r, o)
		kvs = resp.GetKvs()
	}
	if errors.Is(err, errNotKept) {
		delete(x.early, string(key))
		kvs, _, err = x.Page(ids.Span{Start: key, End: ids.Next(key)}, 0, eval.Query{WithValue: withValue, Limit: 1})
	}
	if err != nil || len(kvs) == 0 {
		return v, false, err
	}
	return eval.VersionOf(kvs[0]), true, nil
}

// Split implements eval.Pager.
func (x *roTxn) Split(s ids.Span) (shares []ids.Span, _ error) {
	for !s.Empty() {
		r := x.routeOf(s.Start)
		if r == nil {
			return nil, ErrNoRoute
		}
		shares = append(shares, s.Intersect(r.desc.Span))
		s.Start = r.desc.Span.End
	}
	return shares, nil
}

// localPageBytes limits a page from a local replica. Other nodes limit their own.
var localPageBytes = threshold.New("rangeclient.localPageBytes", 2<<20, 300)

// Page implements eval.Pager.
func (x *roTxn) Page(s ids.Span, at ids.Revision, q eval.Query) (kvs []*mvccpb.KeyValue, more bool, err error) {
	if err := x.ctx.Err(); err != nil {
		return nil, false, err
	}
	r, at := x.routeOf(s.Start), cmp.Or(at, x.at)
	q.Limit = min(q.Limit, chunkKeysMax)
	if q.Top.Keep > 0 {
		q.Limit = math.MaxInt64 - 1 // only its size ends a page of selected keys
	}
	if !x.here(r) {
		resp, err := x.takeOther(r, x.askOther(r, s, at, q, nil))
		return resp.GetKvs(), resp.GetMore() || int64(len(resp.GetKvs())) > q.Limit, err
	}
	q.Limit, q.SkipCount, q.Bytes = q.Limit+1, true, localPageBytes.Get()
	part, err := x.client.readReplica(&x.ctx, x.t.start, budget.Writes, r.desc.ID, s, at, q)
	if err != nil {
		return nil, false, x.fail(r, x.client.self, err)
	}
	return part.KVs, int64(len(part.KVs)) >= q.Limit || sizeOf(part.KVs) > q.Bytes, nil
}

// countsAhead limits the ranges that count keys for one Txn concurrently.
const countsAhead = 32

// Count implements eval.Pager.
func (x *roTxn) Count(shares []ids.Span, at ids.Revision) ([]int64, error) {
	at = cmp.Or(at, x.at)
	counts := make([]int64, 0, len(shares))
	for chunk := range slices.Chunk(shares, countsAhead) {
		if err := x.ctx.Err(); err != nil {
			return nil, err
		}
		ctx, q := x.ctx.real(), eval.Query{CountOnly: true}
		others, parts, errs := make([]*otherRead, len(chunk)), make([]eval.Part, len(chunk)), make([]error, len(chunk))
		var local sync.WaitGroup
		for i, s := range chunk {
			if r := x.routeOf(s.Start); x.here(r) {
				local.Go(func() { parts[i], errs[i] = x.client.ranges.Read(ctx, r.desc.ID, s, at, q) })
			} else {
				others[i] = x.askOther(r, s, at, q, nil)
			}
		}
		local.Wait()
		for i, s := range chunk {
			r := x.routeOf(s.Start)
			if errs[i] != nil {
				return nil, x.fail(r, x.client.self, errs[i])
			}
			if others[i] != nil {
				resp, err := x.takeOther(r, others[i])
				if err != nil {
					return nil, err
				}
				parts[i].Count = resp.Count
			}
			counts = append(counts, parts[i].Count)
		}
	}
	return counts, nil
}
