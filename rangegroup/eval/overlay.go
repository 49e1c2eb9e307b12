package eval

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/internal/ordered"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// evaluator evaluates one request. It overlays the request's own writes on the state before it.
type evaluator struct {
	env    *Env
	txn    *pb.TxnRequest // nil: the request is a delete
	named  [][]byte       // see namedWrites
	writes []Write
	// newest orders the last write of each key once there are more than ownLinear writes; fewer are searched.
	newest      ordered.Tree[ownWrite]
	spanDeletes []SpanDelete
	deleted     intervals // the keys of spanDeletes
	ops         int       // events so far: one for each write, and for each key of a span delete
	late        []deferredRange
	// kept is the size of the keys in the response, and charged what Env.Memory has counted for them.
	kept, charged int64

	// memo caches the last key read from the state before the request, because a txn usually compares and writes the
	// same key.
	memo struct {
		key       []byte // addressed; nil: nothing yet
		version   storage.Version
		ok        bool
		withValue bool
	}
}

// ownWrite is the position of a key's write in evaluator.writes.
type ownWrite struct {
	key   []byte
	index int
}

// ownLinear is the number of own writes up to which a search is cheaper than a tree.
const ownLinear = 16

// revision returns the revision in an operation's response header: the one before the request, until the request has
// written something.
func (e *evaluator) revision() ids.Revision {
	if e.ops > 0 {
		return e.env.Self
	}
	return e.env.Self - 1
}

func (e *evaluator) result(resp proto.Message) Result {
	return Result{
		Writes: e.writes, SpanDeletes: e.spanDeletes, Response: resp, Mutates: e.ops > 0, late: e.late,
	}
}

func (e *evaluator) write(w Write) {
	w.Version.Op = uint32(e.ops)
	e.ops++
	e.writes = append(e.writes, w)
	switch n := len(e.writes); {
	case n > ownLinear+1:
		e.newest.Set(ownWrite{key: w.Key, index: n - 1})
	case n == ownLinear+1:
		e.newest = ordered.New(func(a, b ownWrite) bool { return bytes.Compare(a.key, b.key) < 0 })
		for i := range e.writes {
			e.newest.Set(ownWrite{key: e.writes[i].Key, index: i})
		}
	}
}

// replace marks the previous version of a key as replaced within its revision, if this request wrote it.
func (e *evaluator) replace(key []byte, prev *storage.Version) {
	if prev.Mod == e.env.Self {
		e.own(key).Version.Replaced = true
	}
}

// own returns the request's last write of a key, nil if none.
func (e *evaluator) own(key []byte) *Write {
	if e.newest != nil {
		if w, ok := e.newest.Get(ownWrite{key: key}); ok {
			return &e.writes[w.index]
		}
		return nil
	}
	for i := len(e.writes) - 1; i >= 0; i-- {
		if bytes.Equal(e.writes[i].Key, key) {
			return &e.writes[i]
		}
	}
	return nil
}

// before reads an etcd key from the state before the request. It returns the addressed key, and live = false
// for a tombstone, too.
func (e *evaluator) before(etcdKey []byte, withValue bool) (key []byte, v storage.Version, live bool, err error) {
	m := &e.memo
	if m.key != nil && bytes.Equal(ids.EtcdKey(m.key), etcdKey) {
		if m.withValue || !withValue {
			return m.key, m.version, m.ok && !m.version.Tombstone, nil
		}
		key = m.key
	} else {
		key = ids.UserKey(etcdKey)
	}
	if err := e.env.checkKey(key); err != nil {
		return nil, v, false, err
	}
	m.version, m.ok, err = e.env.State.Latest(key, withValue)
	if err != nil {
		m.key = nil
		return nil, v, false, err
	}
	m.key, m.withValue = key, withValue
	return key, m.version, m.ok && !m.version.Tombstone, nil
}

// now reads an etcd key, including the request's own writes.
func (e *evaluator) now(etcdKey []byte, withValue bool) (key []byte, v storage.Version, live bool, err error) {
	if len(e.writes) > 0 {
		key = e.memo.key
		if key == nil || !bytes.Equal(ids.EtcdKey(key), etcdKey) {
			key = ids.UserKey(etcdKey)
		}
		if w := e.own(key); w != nil {
			return w.Key, w.Version, !w.Version.Tombstone, nil
		}
	}
	if len(e.spanDeletes) > 0 {
		key = ids.UserKey(etcdKey)
		if e.deleted.contain(string(key)) {
			return key, v, false, nil
		}
	}
	return e.before(etcdKey, withValue)
}

// keyScanner is a State on an engine, where reading a key's version can load its value.
type keyScanner interface {
	// ScanKeys is ScanAt, or Scan at revision 0, but leaves the versions undefined.
	ScanKeys(span ids.Span, at ids.Revision, fn func(key []byte, _ *storage.Version) bool) error
}

// stored scans the keys of a span that State has at a revision. At revision 0, it scans the current keys outside the
// request's SpanDeletes. It may skip the keys that q filters out.
func (e *evaluator) stored(span ids.Span, at ids.Revision, q Query, fn func([]byte, *storage.Version) bool) error {
	p, paged := e.env.State.(*Paged)
	keys, scansKeys := e.env.State.(keyScanner)
	switch {
	case scansKeys && q.CountOnly:
		return keys.ScanKeys(span, at, fn)
	case paged && at > 0:
		return p.scan([]ids.Span{span}, at, q, fn)
	case paged:
		return p.scan(e.undeleted(span), 0, q, fn)
	case at > 0:
		return e.env.State.ScanAt(span, at, q.WithValue, fn)
	}
	return e.env.State.Scan(span, q.WithValue, fn) // no other operation overlaps a SpanDeleter's spans
}

// scan is like stored, but includes the request's own writes at revision 0. The key and version are only valid during
// fn.
func (e *evaluator) scan(span ids.Span, at ids.Revision, q Query, fn func(key []byte, v *storage.Version) bool) error {
	if span.Empty() {
		return nil
	}
	if err := e.env.checkSpan(span); err != nil {
		return err
	}
	var own []*Write
	if at <= 0 {
		own = e.ownIn(span)
	}
	if len(own) == 0 {
		return e.stored(span, at, q, fn)
	}
	q.Top.Keep = 0 // the own writes may hide the keys that the ranges would select
	more := true
	next := func() { // deliver own[0], if it is live
		if v := &own[0].Version; !v.Tombstone {
			more = fn(own[0].Key, v)
		}
		own = own[1:]
	}
	err := e.stored(span, 0, q, func(key []byte, v *storage.Version) bool {
		for more && len(own) > 0 {
			order := bytes.Compare(own[0].Key, key)
			if order > 0 {
				break
			}
			next()
			if order == 0 { // the request's own write hides the stored version
				return more
			}
		}
		if more {
			more = fn(key, v)
		}
		return more
	})
	for err == nil && more && len(own) > 0 {
		next()
	}
	return err
}

// ownIn returns the last write of each key in the span, in key order.
func (e *evaluator) ownIn(span ids.Span) []*Write {
	if e.newest != nil {
		return e.newestIn(span)
	}
	var own []*Write
	for i := range e.writes {
		w := &e.writes[i]
		if span.Contains(w.Key) && e.own(w.Key) == w {
			own = append(own, w)
		}
	}
	slices.SortFunc(own, func(a, b *Write) int { return bytes.Compare(a.Key, b.Key) })
	return own
}

// newestIn is ownIn for many writes. It is separate because its results escape to the heap.
func (e *evaluator) newestIn(span ids.Span) (own []*Write) {
	writes := e.writes
	e.newest.Ascend(ownWrite{key: span.Start}, func(w ownWrite) bool {
		if !span.Contains(w.key) {
			return false
		}
		own = append(own, &writes[w.index])
		return true
	})
	return own
}
