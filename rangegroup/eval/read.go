package eval

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/topk"
	"github.com/pontoon-kv/pontoon/storage"
)

// Query is what each part of a range request must return. Assemble then makes of the parts what etcd would
// make of the whole.
type Query struct {
	// CountOnly leaves out all keys. KeysOnly leaves out values. It keeps leases, as etcd 3.6 does: clients
	// recognize held locks by them.
	CountOnly, KeysOnly bool
	// WithValue says that values are needed, be it only to sort by them.
	WithValue bool
	// Limit is the number of keys to return after filtering, one more than the client's so that `more` can be
	// told; 0 is no limit. The count is always that of all keys.
	Limit int64
	// SkipCount leaves out of the count what lies beyond the limit, for a reader that comes back for the
	// rest.
	SkipCount bool
	// Bytes ends a part with the key that makes it larger than that (see KVSize). It does not end a part with
	// its first key, and counts only with Partial if a limit takes the last keys. 0 is no bound.
	Bytes int
	// Partial leaves out of the count what lies beyond Bytes, for a reader that does not use such a part.
	Partial bool
	// Reverse says that the limit takes the last keys. A part is in key order all the same.
	Reverse bool
	// Keys outside these inclusive bounds are left out; 0 is no bound.
	MinMod, MaxMod, MinCreate, MaxCreate int64
	// Top replaces Limit if the request sorts first. With a positive Top.Keep, a part may leave out any key that sorts
	// after that many others. Bytes then applies to the keys that are kept.
	Top topk.Order
	// Duplicates is the number of other requests that share the result. It affects only request rates and heat.
	Duplicates int

	deferred bool // keys pass a filter that is not decided yet; see deferredRange
}

// Part is what one range contributes: keys in key order, and how many there are in all, unfiltered.
type Part struct {
	KVs   []*mvccpb.KeyValue
	Count int64
}

// PlanRange derives the query of a request that CheckRange has passed.
func PlanRange(r *pb.RangeRequest) Query {
	q := Query{
		CountOnly: r.CountOnly,
		KeysOnly:  r.KeysOnly && r.SortTarget != pb.RangeRequest_VALUE,
		MinMod:    r.MinModRevision,
		MaxMod:    r.MaxModRevision,
		MinCreate: r.MinCreateRevision,
		MaxCreate: r.MaxCreateRevision,
	}
	q.WithValue = !q.CountOnly && !q.KeysOnly
	switch keep := limitAndOne(r.Limit); {
	case r.SortTarget == pb.RangeRequest_KEY:
		q.Limit, q.Reverse = keep, r.SortOrder == pb.RangeRequest_DESCEND
	case r.SortOrder == pb.RangeRequest_NONE && !q.Filtered():
		q.Limit = keep // etcd applies the limit first, and sorts what is left
	case !r.CountOnly && len(r.RangeEnd) > 0:
		q.Top = orderOf(r, keep)
	}
	return q
}

func orderOf(r *pb.RangeRequest, keep int64) topk.Order {
	return topk.Order{Target: r.SortTarget, Descending: r.SortOrder == pb.RangeRequest_DESCEND, Keep: keep}
}

func limitAndOne(limit int64) int64 {
	if limit <= 0 || limit == math.MaxInt64 {
		return 0
	}
	return limit + 1
}

// Filtered reports whether any revision bound is set.
func (q *Query) Filtered() bool {
	return q.MinMod != 0 || q.MaxMod != 0 || q.MinCreate != 0 || q.MaxCreate != 0
}

func (q *Query) maxNamed() int64 { return max(q.MinMod, q.MaxMod, q.MinCreate, q.MaxCreate) }

// passes filters known revisions.
func (q *Query) passes(mod, create int64) bool {
	return (q.MaxMod == 0 || mod <= q.MaxMod) && (q.MinMod == 0 || mod >= q.MinMod) &&
		(q.MaxCreate == 0 || create <= q.MaxCreate) && (q.MinCreate == 0 || create >= q.MinCreate)
}

// ReadAt turns the revision that a range names, 0 or less for none, into the one to read at. Errors:
// rpctypes.ErrGRPCFutureRev, ErrGRPCCompacted. The response's header reports current all the same.
func ReadAt(named int64, current, floor ids.Revision) (ids.Revision, error) {
	switch at := ids.Revision(named); {
	case at > current:
		return 0, rpctypes.ErrGRPCFutureRev
	case at <= 0:
		return current, nil
	case at < floor:
		return 0, rpctypes.ErrGRPCCompacted
	default:
		return at, nil
	}
}

// Reader is the part of a storage.View that reads need.
type Reader interface {
	Get(key []byte, at ids.Revision, opt storage.ScanOptions) (storage.Version, bool, error)
	Scan(span ids.Span, at ids.Revision, opt storage.ScanOptions, fn func(key []byte, v *storage.Version) bool) error
	Count(span ids.Span, at ids.Revision) (int64, error)
}

var _ Reader = (*storage.View)(nil)

// ReadPart reads the keys of a span at a revision. The part aliases the span's bytes.
func ReadPart(view Reader, span ids.Span, at ids.Revision, q Query) (Part, error) {
	switch {
	case span.Empty():
		return Part{}, nil
	case span.Single():
		return readOne(view, span.Start, at, &q)
	case q.CountOnly:
		n, err := view.Count(span, at)
		return Part{Count: n}, err
	}
	return readSpan(view, span, at, q)
}

func readSpan(view Reader, span ids.Span, at ids.Revision, q Query) (Part, error) {
	c := collector{q: &q}
	opt := storage.ScanOptions{Reverse: q.Reverse && q.Limit > 0, WithoutValue: !q.WithValue, RevisionsOnly: q.KeysOnly}
	if opt.Reverse && !q.Partial {
		q.Bytes = 0 // it would leave out the first keys
	}
	if err := view.Scan(span, at, opt, c.addCopy); err != nil {
		return Part{}, err
	}
	if c.full && !q.SkipCount && !(q.Partial && q.Bytes > 0 && c.size > q.Bytes) {
		rest := ids.Span{Start: ids.Next(c.lastKey), End: span.End}
		if opt.Reverse {
			rest = ids.Span{Start: span.Start, End: c.lastKey}
		}
		if !rest.Empty() {
			n, err := view.Count(rest, at)
			if err != nil {
				return Part{}, err
			}
			c.count += n
		}
	}
	if opt.Reverse {
		slices.Reverse(c.kvs)
	}
	return c.part()
}

func readOne(view Reader, key []byte, at ids.Revision, q *Query) (Part, error) {
	v, ok, err := view.Get(key, at, storage.ScanOptions{WithoutValue: !q.WithValue, RevisionsOnly: q.KeysOnly, KeysOnly: q.CountOnly})
	if err != nil || !ok {
		return Part{}, err
	}
	if q.CountOnly || !q.passes(int64(v.Mod), int64(v.Create)) {
		return Part{Count: 1}, nil
	}
	b := &struct {
		kv  mvccpb.KeyValue
		kvs [1]*mvccpb.KeyValue
	}{}
	q.fill(&b.kv, key, &v)
	b.kvs[0] = &b.kv
	return Part{KVs: b.kvs[:], Count: 1}, nil
}

// fill makes a version what the client is to see of it.
func (q *Query) fill(kv *mvccpb.KeyValue, key []byte, v *storage.Version) {
	kv.Key = ids.EtcdKey(key)
	kv.CreateRevision = int64(v.Create)
	kv.ModRevision = int64(v.Mod)
	kv.Version = v.Version
	kv.Lease = v.Lease
	if !q.KeysOnly {
		kv.Value = v.Value
	}
}

// collector gathers a part from a scan.
type collector struct {
	q *Query
	// env decides about provisional revisions; nil if there can be none.
	env       *Env
	kvs       []*mvccpb.KeyValue
	chunk     []mvccpb.KeyValue // unused ones, allocated ahead
	top       *topk.Selection   // replaces kvs if the query has Top
	count     int64
	size      int
	lastKey   []byte // the last key that was added
	full      bool   // a limit is reached: the scan was stopped right after lastKey
	undecided bool
}

// addCopy takes a key whose bytes are valid during the call only; false ends the scan.
func (c *collector) addCopy(key []byte, v *storage.Version) bool {
	if c.q.CountOnly || !c.wants(v) || c.outranked(key, v) {
		c.count++
		return true
	}
	own := *v
	own.Value = nil
	if len(v.Value) > 0 && !c.q.KeysOnly {
		// Key and value share one allocation, which Join does not clear first.
		buf, n := bytes.Join([][]byte{key, v.Value}, nil), len(key)
		key, own.Value = buf[:n:n], buf[n:]
	} else {
		key = bytes.Clone(key)
	}
	return c.take(key, &own)
}

// add takes a key whose bytes stay.
func (c *collector) add(key []byte, v *storage.Version) bool {
	if c.q.CountOnly || !c.wants(v) {
		c.count++
		return true
	}
	return c.take(key, v)
}

// outranked reports whether a key sorts after all that the limit leaves.
func (c *collector) outranked(key []byte, v *storage.Version) bool {
	if c.top == nil {
		return false
	}
	var kv mvccpb.KeyValue
	c.q.fill(&kv, key, v)
	return c.top.Rejects(&kv)
}

func (c *collector) take(key []byte, v *storage.Version) bool {
	c.count++
	if len(c.chunk) == 0 { // with Top, chunks have one key, so that a dropped key is freed
		c.chunk = make([]mvccpb.KeyValue, min(max(len(c.kvs), 1), 64))
	}
	kv := &c.chunk[0]
	c.chunk = c.chunk[1:]
	c.q.fill(kv, key, v)
	c.lastKey = key
	held := len(c.kvs) + 1
	if c.q.Top.Keep == 0 {
		c.kvs, c.size = append(c.kvs, kv), c.size+KVSize(kv)
	} else {
		if c.top == nil {
			c.top = topk.New(c.q.Top)
		}
		c.top.Add(kv)
		held, c.size = c.top.Held()
	}
	c.full = c.q.Limit > 0 && int64(held) >= c.q.Limit || c.q.Bytes > 0 && held > 1 && c.size > c.q.Bytes
	return !c.full
}

// KVSize is about what a key takes in an answer.
func KVSize(kv *mvccpb.KeyValue) int { return topk.Size(kv) }

// wants filters; a filter that is not decided is remembered.
func (c *collector) wants(v *storage.Version) bool {
	q := c.q
	if !q.Filtered() {
		return true
	}
	if !IsPending(v.Mod) && !IsPending(v.Create) {
		return q.passes(int64(v.Mod), int64(v.Create))
	}
	decided := true
	bound := func(have ids.Revision, named int64, wrong int) (passes bool) {
		if named == 0 {
			return true
		}
		order, d := c.env.compare(have, named)
		decided = decided && d
		return !d || order != wrong
	}
	passes := bound(v.Mod, q.MaxMod, +1) && bound(v.Mod, q.MinMod, -1) &&
		bound(v.Create, q.MaxCreate, +1) && bound(v.Create, q.MinCreate, -1)
	if passes && !decided && !q.deferred {
		c.undecided = true
	}
	return passes
}

func (c *collector) part() (Part, error) {
	if c.undecided {
		return Part{}, ErrUndecided
	}
	if c.top != nil {
		c.kvs = c.top.Finish()
	}
	return Part{KVs: c.kvs, Count: c.count}, nil
}

// Assemble makes the response of a range request from its parts, which are in key order, tile the request,
// and were read with PlanRange's query. The header is there and empty, for the caller to fill. The response
// takes over the parts' keys.
func Assemble(r *pb.RangeRequest, parts []Part) *pb.RangeResponse {
	b := &struct {
		resp   pb.RangeResponse
		header pb.ResponseHeader
	}{}
	resp := &b.resp
	resp.Header = &b.header
	var kvs []*mvccpb.KeyValue
	for i := range parts {
		resp.Count += parts[i].Count
		if kvs == nil {
			kvs = parts[i].KVs
		} else {
			kvs = append(kvs, parts[i].KVs...)
		}
	}
	kvs = sortKVs(r, kvs, resp.Count)
	if r.Limit > 0 && int64(len(kvs)) > r.Limit {
		kvs = kvs[:r.Limit]
		resp.More = true
	}
	if r.KeysOnly {
		for _, kv := range kvs {
			kv.Value = nil
		}
	}
	resp.Kvs = kvs
	return resp
}

// sortKVs brings keys from key order into the order asked for. count is the number of keys in the request's span.
func sortKVs(r *pb.RangeRequest, kvs []*mvccpb.KeyValue, count int64) []*mvccpb.KeyValue {
	if r.SortTarget == pb.RangeRequest_KEY {
		if r.SortOrder == pb.RangeRequest_DESCEND {
			slices.Reverse(kvs)
		}
		return kvs
	}
	q := PlanRange(r)
	if q.Limit > 0 && int64(len(kvs)) > q.Limit {
		kvs = kvs[:q.Limit]
	}
	orderOf(r, q.Top.Keep).Sort(kvs, count)
	return kvs
}

// SortChunk sorts the keys of one chunk of a RangeStream, which come in key order. Like etcd, it sorts each
// chunk for itself if the request has a target and no order.
func SortChunk(r *pb.RangeRequest, kvs []*mvccpb.KeyValue) {
	if r.SortOrder != pb.RangeRequest_NONE || r.SortTarget == pb.RangeRequest_KEY {
		return
	}
	slices.SortFunc(kvs, orderOf(r, 0).Compare)
	if r.KeysOnly {
		for _, kv := range kvs {
			kv.Value = nil
		}
	}
}

// AtRevision is the state of a view's keys at a revision, for evaluating a read-only txn there.
func AtRevision(view Reader, at ids.Revision) State { return viewState{view, at} }

type viewState struct {
	view Reader
	at   ids.Revision
}

func (s viewState) Latest(key []byte, withValue bool) (storage.Version, bool, error) {
	return s.view.Get(key, s.at, storage.ScanOptions{WithoutValue: !withValue})
}

func (s viewState) Scan(span ids.Span, withValue bool, fn func([]byte, *storage.Version) bool) error {
	return s.view.Scan(span, s.at, storage.ScanOptions{WithoutValue: !withValue}, fn)
}

func (s viewState) ScanAt(span ids.Span, at ids.Revision, withValue bool, fn func([]byte, *storage.Version) bool) error {
	return s.view.Scan(span, at, storage.ScanOptions{WithoutValue: !withValue}, fn)
}

var _ keyScanner = viewState{}

func (s viewState) ScanKeys(span ids.Span, at ids.Revision, fn func([]byte, *storage.Version) bool) error {
	return s.view.Scan(span, cmp.Or(at, s.at), storage.ScanOptions{KeysOnly: true}, fn)
}
