package rangeclient

import (
	"bytes"
	"context"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// readOnlyTxn executes a Txn over several ranges that does not write. It takes no locks: like a read, it gets
// claims of all its ranges, and reads everything at the least of their revisions. The response is nil if the
// Txn would have to write.
func (c *Client) readOnlyTxn(
	ctx context.Context, req *pb.TxnRequest, spans []ids.Span, memory *eval.Allowance, t *timing,
) (proto.Message, error) {
	x := &roTxn{reader: reader{client: c, t: *t}, txn: req, spans: spans, memory: memory}
	x.ctx = deadlineContext{Context: ctx, at: t.start.Add(c.timeout)}
	defer x.ctx.release()
	var resp proto.Message
	err := x.untilDone(func(attempt int) (_ *Route, _ ids.NodeID, err error) {
		x.failed, x.asked = nil, 0
		resp, err = x.try(attempt)
		return x.failed, x.asked, err
	})
	x.t.ranges = x.routes
	*t = x.t
	if err != nil {
		return nil, err
	}
	return resp, nil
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

// roTxn is the state of the keyspace at the revision of a read-only Txn. It uses the routes, claims, clock
// and context of reader.
type roTxn struct {
	reader
	txn    *pb.TxnRequest
	spans  []ids.Span // everything that the Txn may read
	memory *eval.Allowance

	at ids.Revision
	// early has reads of single keys that other nodes were asked for before the Txn needs them. So a Txn with
	// many keys waits for one round trip, not for one after the other.
	early map[string]*otherRead
	// The range and the node that the error of a read comes from.
	failed *Route
	asked  ids.NodeID
}

func (x *roTxn) fail(r *Route, asked ids.NodeID, err error) error {
	x.failed, x.asked = r, asked
	return err
}

// try is one attempt.
func (x *roTxn) try(attempt int) (proto.Message, error) {
	client := x.client
	if err := x.locate(); err != nil {
		return nil, err
	}
	x.recheckLagging()
	x.tickets, x.claims = client.askLeaders(x.tickets[:0], x.routes, attempt), x.claims[:0]
	begun := time.Now()
	floor := ids.Revision(0)
	for i := range x.tickets {
		c, err := client.awaitClaim(&x.ctx, x.routes[i:], x.tickets[i:], attempt)
		t := x.tickets[i]
		now := time.Now()
		x.t.claim.add(now.Sub(begun), x.routes[i], t.asked)
		if begun = now; err != nil {
			return nil, x.fail(x.routes[i], t.asked, err)
		}
		x.claims = append(x.claims, c)
		if i == 0 {
			x.at, floor = c.Revision, c.Floor
		}
		x.at, floor = min(x.at, c.Revision), max(floor, c.Floor)
	}
	if err := permittedAt(&x.ctx, x.claims...); err != nil {
		return nil, err
	}
	x.askEarly()
	if err := x.catchUp(); err != nil {
		return nil, err
	}
	begun = time.Now()
	leased := false
	x.memory.Reuse()
	env := eval.Env{
		State: x, Self: x.at + 1, Current: x.at, Floor: floor, Fresh: true, Memory: x.memory,
		LeaseExists: func(int64) bool {
			// The Txn would put a key. Only the range of that key knows whether the lease exists.
			leased = true
			return true
		},
	}
	res, err := eval.Txn(&env, x.txn)
	x.t.read.add(time.Since(begun), x.routes[0], client.self)
	switch {
	case leased || err == nil && res.Mutates:
		return nil, nil // only ReadTxn can ask for such a Txn
	case err != nil:
		return nil, err
	}
	return res.Response, nil
}

// locate finds the ranges of all spans, in key order and without duplicates.
func (x *roTxn) locate() error {
	x.routes = nil
	for _, s := range x.spans {
		routes, err := x.client.locate(&x.ctx, nil, s)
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
	i := sort.Search(len(x.routes), func(i int) bool { return bytes.Compare(key, x.routes[i].desc.Span.Start) < 0 }) - 1
	if i >= 0 && bytes.Compare(key, x.routes[i].desc.Span.End) < 0 {
		return x.routes[i]
	}
	return nil
}

// askEarly asks other nodes for the single keys that have no local replica.
func (x *roTxn) askEarly() {
	x.early = nil
	for _, s := range x.spans {
		r := x.routeOf(s.Start)
		if !s.Single() || r == nil || x.here(r) || x.early[string(s.Start)] != nil {
			continue
		}
		if x.early == nil {
			x.early = make(map[string]*otherRead)
		}
		x.early[string(s.Start)] = x.askOther(r, s, x.at, 1)
	}
}

// otherRead is a read by another node, which runs until its answer is taken.
type otherRead struct {
	asked  ids.NodeID
	answer chan answer // has a buffer for one answer
	taken  bool
	more   bool // the other node has cut its answer short
	kvs    []*mvccpb.KeyValue
}

// askOther asks another node for the first keys of a span. If the span has more, the answer has more than
// limit keys, or is cut short.
func (x *roTxn) askOther(r *Route, s ids.Span, at ids.Revision, limit int64) *otherRead {
	// The call has the span of the part. The request's own span only has to be valid.
	req := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Limit: limit}
	o := &otherRead{asked: x.client.leaderOf(r, x.t.attempts), answer: make(chan answer, 1)}
	if o.asked == x.client.self {
		// The local replica is gone or never existed, so the other replicas are asked in turn.
		o.answer <- answer{err: errNoLeader}
		return o
	}
	call, err := encodeCall(r.desc, pontoonpb.RangeCall_RANGE, req,
		callPart{
			auth: permittedBy(&x.ctx), trace: x.client.traceOf(&x.ctx), at: at, span: s, skipCount: true,
		})
	if err != nil {
		o.answer <- answer{err: err}
		return o
	}
	x.client.sender.Go(x.ctx.real(), o.asked, CallRange, call,
		func(b []byte, err error) { o.answer <- answer{bytes: b, err: err} })
	return o
}

// takeOther waits for the answer to askOther. It may be called again for the same read.
func (x *roTxn) takeOther(r *Route, o *otherRead) ([]*mvccpb.KeyValue, error) {
	if o.taken {
		return o.kvs, nil
	}
	var a answer
	select {
	case a = <-o.answer:
	case <-x.ctx.Done():
		a.err = x.ctx.Err()
	}
	var resp pb.RangeResponse
	if a.err == nil {
		a.err = decodeReply(a.bytes, &resp)
	}
	if a.err != nil {
		return nil, x.fail(r, o.asked, a.err)
	}
	o.taken, o.kvs, o.more = true, resp.Kvs, resp.More
	return o.kvs, nil
}

// part reads the first keys of a span within a range: up to one more than limit, and fewer if they are large.
func (x *roTxn) part(
	r *Route, s ids.Span, at ids.Revision, limit int64, withValue bool,
) (kvs []*mvccpb.KeyValue, more bool, err error) {
	if !x.here(r) {
		// Values are always read here, because without them the leases would be missing too.
		o := x.askOther(r, s, at, limit)
		kvs, err = x.takeOther(r, o)
		return kvs, o.more || int64(len(kvs)) > limit, err
	}
	q := eval.Query{WithValue: withValue, Limit: limit + 1, SkipCount: true, Bytes: 2 * scanBytes}
	part, err := x.client.ranges.Read(&x.ctx, r.desc.ID, s, at, q)
	if err != nil {
		return nil, false, x.fail(r, x.client.self, err)
	}
	return part.KVs, int64(len(part.KVs)) > limit || sizeOf(part.KVs) > q.Bytes, nil
}

// Latest implements eval.State. If a key is deleted at the revision, Latest reports that it does not exist.
func (x *roTxn) Latest(key []byte, withValue bool) (v eval.Version, ok bool, err error) {
	r := x.routeOf(key)
	if r == nil {
		return v, false, ErrNoRoute
	}
	var kvs []*mvccpb.KeyValue
	if o := x.early[string(key)]; o != nil {
		kvs, err = x.takeOther(r, o)
	} else {
		kvs, _, err = x.part(r, ids.Span{Start: key, End: ids.Next(key)}, x.at, 1, withValue)
	}
	if err != nil || len(kvs) == 0 {
		return v, false, err
	}
	return versionOf(kvs[0]), true, nil
}

// Scan implements eval.State.
func (x *roTxn) Scan(s ids.Span, withValue bool, fn func(key []byte, v *eval.Version) bool) error {
	return x.ScanAt(s, x.at, withValue, fn)
}

const (
	// scanKeysFirst is how many keys a scan reads first. The size of later reads depends on the bytes so far.
	scanKeysFirst = 64
	// scanBytes is the target size of those later reads.
	scanBytes = 1 << 20
)

// ScanAt implements eval.State. It reads one range after the other, in pieces, because the Txn may stop
// anywhere.
func (x *roTxn) ScanAt(
	s ids.Span, at ids.Revision, withValue bool, fn func([]byte, *eval.Version) bool,
) error {
	limit := int64(scanKeysFirst)
	for !s.Empty() {
		r := x.routeOf(s.Start)
		if r == nil {
			return ErrNoRoute
		}
		piece := s.Intersect(r.desc.Span)
		kvs, more, err := x.part(r, piece, at, limit, withValue)
		if err != nil {
			return err
		}
		size := 0
		for _, kv := range kvs {
			v := versionOf(kv)
			size += len(kv.Key) + len(kv.Value)
			if !fn(ids.UserKey(kv.Key), &v) {
				return nil
			}
		}
		s.Start = piece.End
		if more {
			s.Start = ids.Next(ids.UserKey(kvs[len(kvs)-1].Key))
		}
		limit = nextChunk(limit, size, scanBytes)
	}
	return nil
}

func versionOf(kv *mvccpb.KeyValue) eval.Version {
	return eval.Version{
		Mod: ids.Revision(kv.ModRevision), Create: ids.Revision(kv.CreateRevision), Version: kv.Version,
		Lease: kv.Lease, Value: kv.Value,
	}
}
