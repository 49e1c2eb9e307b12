package router

import (
	"bytes"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A read at a known revision is a set of scans, which advance together in rounds. This file decides what each round
// reads, and fetch.go reads it.
//
//	no limit     all ranges at once
//	page         the first range, and the counts of the others; then exactly the keys that are missing
//	filtered     likewise; then the ranges that are certainly needed, or as many as have failed to fill the page
//	sorted page  the best keys of all ranges, without values; then the values of the page
//
// Whatever finds no room in a round moves to the next one.

// scan is a query of one span.
type scan struct {
	at     ids.Revision
	q      eval.Query
	shares []share            // in the order in which the limit applies
	top    []*mvccpb.KeyValue // with q.Top and no q.Limit, the keys of all shares are merged here
}

// share is the intersection of a scan and a range.
type share struct {
	route      int
	span, rest ids.Span // rest may have further keys to read
	want       int64    // how many, or 0 for all
	kvs        []*mvccpb.KeyValue
	count      int64
	counted    bool
	asked      *part // in the current round
}

// routeOf returns the index of the route that has a key.
func (rd *reader) routeOf(key []byte) (int, error) {
	i := sort.Search(len(rd.routes), func(i int) bool { return bytes.Compare(key, rd.routes[i].desc.Span.End) < 0 })
	if i == len(rd.routes) || !rd.routes[i].desc.Span.Contains(key) {
		return 0, ErrNoRoute
	}
	return i, nil
}

// newScan returns a scan of spans that the reader's routes cover.
func (rd *reader) newScan(at ids.Revision, q eval.Query, spans ...ids.Span) (*scan, error) {
	q.Reverse = q.Reverse && q.Limit > 0
	s := &scan{at: at, q: q}
	for _, span := range spans {
		for !span.Empty() {
			i, err := rd.routeOf(span.Start)
			if err != nil {
				return nil, err
			}
			sh := share{route: i, span: span.Intersect(rd.routes[i].desc.Span)}
			if !q.CountOnly {
				sh.rest = sh.span
			}
			s.shares, span.Start = append(s.shares, sh), sh.span.End
		}
	}
	if q.Reverse {
		slices.Reverse(s.shares)
	}
	return s, nil
}

// run completes scans, unless they exceed the reader's limit.
func (rd *reader) run(scans ...*scan) error {
	for {
		var parts []*part
		rd.limit.reset()
		for _, s := range scans {
			parts = s.plan(parts)
			rd.limit.add(s.top)
			for i := range s.shares {
				rd.limit.add(s.shares[i].kvs)
			}
		}
		if !rd.limit.check() || len(parts) == 0 {
			return nil
		}
		if err := rd.ctx.Err(); err != nil {
			return err
		}
		if err := rd.fetch(parts); err != nil {
			return err
		}
		for _, s := range scans {
			rd.absorb(s)
		}
	}
}

// plan appends the parts for the next round, and drops the keys that have turned out to be beyond the limit.
func (s *scan) plan(parts []*part) []*part {
	// This share and the later ones contribute at most need keys. Even if all earlier keys pass the filters, the page
	// still lacks missing.
	need, missing := s.q.Limit, s.q.Limit
	short, open := 0, 0 // earlier shares that have failed to fill the page, and those that still may
	for i := range s.shares {
		sh := &s.shares[i]
		if s.q.Limit > 0 {
			s.limit(sh, need)
		}
		read, held := !sh.rest.Empty(), int64(len(sh.kvs))
		switch {
		case s.q.Limit == 0 || sh.counted && sh.count == 0:
		case !read:
			if need, missing = need-held, missing-held; open == 0 {
				short++
			}
		case !sh.counted:
			read = open == 0 || held == 0 && open < short
			open, missing = open+1, 0
		case s.q.Filtered() || open > 0:
			read = open == 0 || missing > held || held == 0 && open < short
			open, missing = open+1, missing-sh.count
		default:
			need -= min(need, sh.count)
			missing = need
		}
		switch count := !sh.counted && !s.q.SkipCount; {
		case read && (!count || len(sh.kvs) == 0 && sh.rest.Covers(sh.span)):
			sh.asked = &part{route: sh.route, span: sh.rest, at: s.at, q: s.q}
			sh.asked.q.Limit, sh.asked.q.SkipCount = sh.want, !count
		case count:
			sh.asked = &part{route: sh.route, span: sh.span, at: s.at, q: eval.Query{CountOnly: true}}
		default:
			continue
		}
		parts = append(parts, sh.asked)
	}
	return parts
}

// limit restricts a share to n keys. One that is partly read keeps its earlier limit until it is complete, because
// another node sends the last keys of a range in ascending order.
func (s *scan) limit(sh *share, n int64) {
	switch excess := int64(len(sh.kvs)) - n; {
	case n == 0:
		sh.kvs, sh.rest = nil, ids.Span{}
	case len(sh.kvs) == 0:
		sh.want = n
	case !sh.rest.Empty() || excess <= 0:
	case s.q.Reverse:
		sh.kvs = slices.Delete(sh.kvs, 0, int(excess))
	default:
		sh.kvs = slices.Delete(sh.kvs, int(n), len(sh.kvs))
	}
}

// absorb adds the results of a round to a scan.
func (rd *reader) absorb(s *scan) {
	for i := range s.shares {
		sh := &s.shares[i]
		p, local := sh.asked, rd.here(rd.routes[sh.route])
		if sh.asked = nil; p == nil || p.resp == nil {
			continue
		}
		if !p.q.SkipCount && !(local && p.resp.More) { // a local replica stops counting where it truncates
			sh.count, sh.counted = p.resp.Count, true
		}
		if p.resp.More && !local && rd.limit.probe {
			rd.limit.exceeded = true
		}
		if !p.q.CountOnly || sh.count == 0 {
			sh.add(p.resp.Kvs, p.resp.More, local && s.q.Reverse)
		}
		if s.q.Top.Keep > 0 && s.q.Limit == 0 {
			s.top, sh.kvs = append(s.top, sh.kvs...), nil
		}
	}
	s.top = s.q.Top.Select(s.top)
}

// add takes keys from the start of the share's rest, or from its end.
func (sh *share) add(kvs []*mvccpb.KeyValue, more, fromEnd bool) {
	if sh.want > 0 {
		sh.want -= int64(len(kvs))
		more = more && sh.want > 0
	}
	switch {
	case !more:
		sh.rest = ids.Span{}
	case fromEnd:
		sh.rest.End = ids.UserKey(kvs[0].Key)
	default:
		sh.rest.Start = ids.Next(ids.UserKey(kvs[len(kvs)-1].Key))
	}
	if fromEnd || sh.kvs == nil {
		sh.kvs = append(kvs, sh.kvs...)
	} else {
		sh.kvs = append(sh.kvs, kvs...)
	}
}

// result returns the keys in the order of the scan's spans. If the scan is incomplete, it omits the shares after the first gap.
func (s *scan) result() (all eval.Part, complete bool) {
	slices.SortFunc(s.top, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
	all.KVs = s.top
	shares, gap := s.shares, slices.IndexFunc(s.shares, func(sh share) bool { return !sh.rest.Empty() })
	if gap >= 0 {
		shares = shares[:gap+1]
	}
	for i := range shares {
		if s.q.Reverse {
			i = len(shares) - 1 - i
		}
		all.KVs, all.Count = append(all.KVs, shares[i].kvs...), all.Count+shares[i].count
	}
	return all, gap < 0
}

// sortedGetsMax is the largest sorted page whose values are fetched key by key. Each of them takes a part.
var sortedGetsMax = threshold.New("router.sortedGetsMax", 10_000, 2)

// sortsWithoutValues reports whether a page can be selected before its values are read.
func sortsWithoutValues(q eval.Query) bool {
	return q.WithValue && q.Top.Keep > 0 && q.Top.Keep-1 <= int64(sortedGetsMax.Get()) && q.Top.Target != pb.RangeRequest_VALUE
}

// rangeRead is a Range request at a revision.
type rangeRead struct {
	req  *pb.RangeRequest
	at   ids.Revision
	resp *pb.RangeResponse // gets everything but the header
}

// readRanges executes requests together. Their responses are invalid if the reader's limit is exceeded.
func (rd *reader) readRanges(reads ...rangeRead) (err error) {
	scans := make([]*scan, len(reads))
	for i, r := range reads {
		q := eval.PlanRange(r.req)
		if sortsWithoutValues(q) {
			q.WithValue, q.KeysOnly = false, true
		}
		if scans[i], err = rd.newScan(r.at, q, userSpan(r.req.Key, r.req.RangeEnd)); err != nil {
			return err
		}
	}
	if err := rd.run(scans...); err != nil || rd.limit.exceeded {
		return err
	}
	var sorted []int
	for i, r := range reads {
		all, _ := scans[i].result()
		page := eval.Assemble(r.req, []eval.Part{all})
		r.resp.Kvs, r.resp.Count, r.resp.More = page.Kvs, page.Count, page.More
		if !sortsWithoutValues(eval.PlanRange(r.req)) {
			continue
		}
		keys := make([]ids.Span, len(page.Kvs))
		for k, kv := range page.Kvs {
			keys[k] = userSpan(kv.Key, nil)
		}
		if scans[i], err = rd.newScan(r.at, eval.Query{WithValue: true, SkipCount: true}, keys...); err != nil {
			return err
		}
		sorted = append(sorted, i)
	}
	if len(sorted) > 0 {
		err = rd.run(scans...) // the complete ones only count toward the limit
	}
	for _, i := range sorted {
		values, _ := scans[i].result()
		reads[i].resp.Kvs = values.KVs
	}
	return err
}
