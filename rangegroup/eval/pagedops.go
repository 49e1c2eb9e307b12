package eval

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// readPaged reads a span of a Paged state. The ranges apply the filters, so the keys are counted separately
// unless the scan has seen them all.
func (e *evaluator) readPaged(p *Paged, span ids.Span, at ids.Revision, q *Query) (part Part, err error) {
	c := collector{q: q, env: e.env}
	keys := span
	if q.Reverse && q.Limit > 0 && !q.CountOnly {
		spans, n := []ids.Span{span}, q.Limit
		if at == 0 {
			// Each of the request's own writes may hide one of the last keys.
			spans, n = e.undeleted(span), max(n, n+int64(len(e.writes)))
		}
		start, err := p.startOfLast(spans, at, *q, n)
		if err != nil {
			return Part{}, err
		}
		if q.Limit = 0; start != nil {
			keys.Start = start
		}
	}
	if !q.CountOnly {
		if err := e.collect(&c, keys, at); err != nil {
			return Part{}, err
		}
	}
	switch {
	case !q.CountOnly && !q.skips() && !c.full && bytes.Equal(keys.Start, span.Start):
	case at > 0:
		c.count, err = p.count(span, at)
	default:
		c.count, err = e.count(p, span)
	}
	if err != nil {
		return Part{}, err
	}
	return c.part()
}

// violations returns a query for the keys that fail a comparison. If no filter can express that, the query returns all
// keys.
func violations(c *pb.Compare) Query {
	q := Query{WithValue: c.Target == pb.Compare_VALUE}
	// Nodes of release 0.7.0 and earlier leave the lease out of a keys-only read.
	q.KeysOnly = !q.WithValue && c.Target != pb.Compare_LEASE
	least, most, named := &q.MinMod, &q.MaxMod, c.GetModRevision()
	if c.Target == pb.Compare_CREATE {
		least, most, named = &q.MinCreate, &q.MaxCreate, c.GetCreateRevision()
	} else if c.Target != pb.Compare_MOD {
		return q
	}
	switch c.Result { // a bound of 0 is no filter
	case pb.Compare_LESS:
		*least = named
	case pb.Compare_GREATER:
		*most = named
	case pb.Compare_NOT_EQUAL:
		*least, *most = named, named
	}
	return q
}

// deletePaged deletes a span of a Paged state. Keys that another operation of the request may write are deleted
// individually, because a range cannot order a SpanDelete and another write of the same key. The gaps between these
// keys become SpanDeletes.
func (e *evaluator) deletePaged(p *Paged, r *pb.DeleteRangeRequest, resp *pb.DeleteRangeResponse) error {
	for _, rest := range e.undeleted(ids.UserSpan(r.Key, r.RangeEnd)) {
		for _, key := range e.namedWrites(rest) {
			if err := e.deleteGap(p, ids.Span{Start: rest.Start, End: key}, r.PrevKv, resp); err != nil {
				return err
			}
			if err := e.deleteKey(ids.EtcdKey(key), r.PrevKv, resp); err != nil {
				return err
			}
			rest.Start = ids.Next(key)
		}
		if err := e.deleteGap(p, rest, r.PrevKv, resp); err != nil {
			return err
		}
	}
	return nil
}

func (e *evaluator) deleteGap(p *Paged, gap ids.Span, prevKV bool, resp *pb.DeleteRangeResponse) error {
	if gap.Empty() {
		return nil
	}
	if prevKV {
		var short error
		err := p.Scan(gap, true, func(key []byte, v *storage.Version) bool {
			kv := keyValue(key, v)
			resp.PrevKvs, short = append(resp.PrevKvs, kv), e.keep(KVSize(kv))
			return short == nil
		})
		if err = cmp.Or(err, short); err != nil {
			return err
		}
	}
	n, err := p.Count(gap)
	e.deleteSpan(gap, n, resp)
	return err
}

// namedWrites returns the single keys of a span that the request may write, in key order.
func (e *evaluator) namedWrites(span ids.Span) [][]byte {
	if e.named == nil {
		e.named = [][]byte{}
		for _, s := range TxnSpans(e.txn).Writes {
			if s.Single() {
				e.named = append(e.named, s.Start)
			}
		}
		slices.SortFunc(e.named, bytes.Compare)
		e.named = slices.CompactFunc(e.named, bytes.Equal)
	}
	from, _ := slices.BinarySearchFunc(e.named, span.Start, bytes.Compare)
	to, _ := slices.BinarySearchFunc(e.named, span.End, bytes.Compare)
	return e.named[from:to]
}

// undeleted returns the parts of a span that the request's SpanDeletes have left, in key order.
func (e *evaluator) undeleted(span ids.Span) (parts []ids.Span) {
	for _, d := range e.deleted.touching(span) {
		parts = append(parts, ids.Span{Start: span.Start, End: d.Start})
		span.Start = d.End
	}
	return slices.DeleteFunc(append(parts, span), ids.Span.Empty)
}
