package eval

import (
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Pager reads the keyspace at one revision, from ranges that may be on other nodes. In its methods, at is an older
// revision to read at, or 0 for the Pager's own.
type Pager interface {
	// Latest is State.Latest.
	Latest(key []byte, withValue bool) (v storage.Version, ok bool, err error)
	// Split divides a span into the shares that the Pager can read at once. The other methods take these shares, or parts of them.
	Split(span ids.Span) ([]ids.Span, error)
	// Page returns the first q.Limit+1 keys that pass q's filters, or the last ones with q.Reverse, in key order.
	// If they are large, it may return only the first few of these. more is false if no key was left out.
	// With q.Top, it may ignore q.Limit, and skip the keys that q.Top rules out as if they failed a filter.
	Page(share ids.Span, at ids.Revision, q Query) (kvs []*mvccpb.KeyValue, more bool, err error)
	// Count returns the number of live keys in each share.
	Count(shares []ids.Span, at ids.Revision) ([]int64, error)
}

// Paged is a State that reads through a Pager. Evaluation pushes limits, filters and counts down to the ranges, holds
// one page at a time besides the response, and deletes spans without listing their keys. So a request may touch any
// number of keys.
type Paged struct {
	pager  Pager
	counts map[countKey]int64
}

var _ Counter = (*Paged)(nil)

type countKey struct {
	start, end string
	at         ids.Revision
}

var (
	// pageKeysFirst is the least size of a first page, so that a small span takes one call even if it has to be
	// counted. Pages then grow to about pageBytes.
	pageKeysFirst = threshold.New("eval.pageKeysFirst", 64, 1)
	pageBytes     = threshold.New("eval.pageBytes", 1<<20, 400)
	// pageKeysMax limits the keys of a reverse page, because ranges do not limit its bytes.
	pageKeysMax = threshold.New("eval.pageKeysMax", 4096, 3)
)

func keyOf(share ids.Span, at ids.Revision) countKey {
	return countKey{string(share.Start), string(share.End), at}
}

// NewPaged returns the State of a Pager.
func NewPaged(p Pager) *Paged { return &Paged{pager: p} }

// Latest implements State.
func (p *Paged) Latest(key []byte, withValue bool) (storage.Version, bool, error) {
	return p.pager.Latest(key, withValue)
}

// Scan implements State.
func (p *Paged) Scan(span ids.Span, withValue bool, fn func([]byte, *storage.Version) bool) error {
	return p.ScanAt(span, 0, withValue, fn)
}

// ScanAt implements State.
func (p *Paged) ScanAt(span ids.Span, at ids.Revision, withValue bool, fn func([]byte, *storage.Version) bool) error {
	return p.scan([]ids.Span{span}, at, Query{WithValue: withValue}, fn)
}

// Count implements Counter. It caches the count of each share.
func (p *Paged) Count(span ids.Span) (int64, error) { return p.count(span, 0) }

func (p *Paged) count(span ids.Span, at ids.Revision) (n int64, err error) {
	shares, err := p.pager.Split(span)
	if err != nil {
		return 0, err
	}
	shares = slices.DeleteFunc(shares, func(s ids.Span) bool {
		count, known := p.counts[keyOf(s, at)]
		n += count
		return known
	})
	counts, err := p.pager.Count(shares, at)
	if err != nil {
		return 0, err
	}
	for i, s := range shares {
		p.counted(s, at, counts[i])
		n += counts[i]
	}
	return n, nil
}

func (p *Paged) counted(share ids.Span, at ids.Revision, n int64) {
	if p.counts == nil {
		p.counts = map[countKey]int64{}
	}
	p.counts[keyOf(share, at)] = n
}

// skips reports whether pages may omit keys of their span.
func (q *Query) skips() bool { return q.Filtered() || q.Top.Keep > 0 }

// page is Pager.Page. It remembers the count if the page has all keys.
func (p *Paged) page(share ids.Span, at ids.Revision, q Query) (kvs []*mvccpb.KeyValue, more bool, err error) {
	if kvs, more, err = p.pager.Page(share, at, q); err == nil && !more && !q.skips() {
		p.counted(share, at, int64(len(kvs)))
	}
	return kvs, more, err
}

// split divides spans into shares.
func (p *Paged) split(spans []ids.Span) (shares []ids.Span, _ error) {
	for _, span := range spans {
		more, err := p.pager.Split(span)
		if err != nil {
			return nil, err
		}
		shares = append(shares, more...)
	}
	return shares, nil
}

// scan calls fn for the keys that pass q's filters, in key order, until fn returns false. q.Limit only sizes
// the first page. Keys and values stay valid after the call.
func (p *Paged) scan(spans []ids.Span, at ids.Revision, q Query, fn func([]byte, *storage.Version) bool) error {
	shares, err := p.split(spans)
	if err != nil {
		return err
	}
	q.Limit, q.Reverse = max(q.Limit, int64(pageKeysFirst.Get())), false
	for _, rest := range shares {
		for !rest.Empty() {
			kvs, more, err := p.page(rest, at, q)
			if err != nil {
				return err
			}
			size := 0
			for _, kv := range kvs {
				size += KVSize(kv)
				if v := VersionOf(kv); !fn(ids.UserKey(kv.Key), &v) {
					return nil
				}
			}
			if !more {
				break
			}
			rest.Start = ids.Next(ids.UserKey(kvs[len(kvs)-1].Key))
			if q.Limit = int64(len(kvs)); size < pageBytes.Get()/2 {
				q.Limit *= 4
			}
		}
	}
	return nil
}

// startOfLast returns a key such that at least n keys of the spans, from that key on, pass q's filters. It returns nil
// if there may be fewer.
func (p *Paged) startOfLast(spans []ids.Span, at ids.Revision, q Query, n int64) ([]byte, error) {
	shares, err := p.split(spans)
	if err != nil {
		return nil, err
	}
	q.WithValue, q.KeysOnly, q.Reverse = false, true, true
	for _, rest := range slices.Backward(shares) {
		for more := true; more && !rest.Empty(); {
			q.Limit = min(max(n, int64(pageKeysFirst.Get())), int64(pageKeysMax.Get()))
			var kvs []*mvccpb.KeyValue
			if kvs, more, err = p.page(rest, at, q); err != nil {
				return nil, err
			}
			if len(kvs) == 0 {
				break
			}
			// Keys that a large page has left out are not counted, which only moves the start further back.
			if n -= int64(len(kvs)); n <= 0 {
				return ids.UserKey(kvs[-n].Key), nil
			}
			rest.End = ids.UserKey(kvs[0].Key)
		}
	}
	return nil, nil
}

// VersionOf returns the version that a client sees as kv.
func VersionOf(kv *mvccpb.KeyValue) storage.Version {
	return storage.Version{
		Mod: ids.Revision(kv.ModRevision), Create: ids.Revision(kv.CreateRevision), Version: kv.Version,
		Lease: kv.Lease, Value: kv.Value,
	}
}
