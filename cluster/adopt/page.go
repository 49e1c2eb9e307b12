package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// etcd builds a whole response in memory, several times over, and can limit it only by its number of keys. Since
// neighboring keys have similar sizes, the last page says nothing about the next one. So a page of the source is read
// as names first, and then as values in random order, in rounds that at most double. Whatever the layout, a round then
// has k large values that no earlier round has predicted with a probability of 2^-k.
const (
	pageBytes     = 4 << 20
	roundBytesMin = 64 << 10
	// blindValues is how many values of unknown size are requested at once: 12 MiB with etcd's default limit.
	blindValues = 8
	// blindNames limits a request for names before etcd 3.7, which loads their values, but does not copy them.
	blindNames = 24
	// listTime ends the listing of a page, whose revision may be compacted.
	listTime = time.Second
	// windowRequests is how many requests for names a window should take at most; see store.window.
	windowRequests = 64
	getCallsMax    = 16
)

var pageKeysMax = 8192 // tests lower it

// paging is how a store reads its pages.
type paging int

const (
	direct    paging = iota // one request, for values whose sizes are known or harmless
	namesOnly               // no values
	sampled                 // names, and then values
)

// page has all keys of its span.
type page struct {
	gate.Span
	header *pb.ResponseHeader
	kvs    []*mvccpb.KeyValue
	bytes  int64
	wasted int64 // bytes of samples beyond its end
}

func successor(key []byte) []byte { return append(slices.Clip(key), 0) }

// scan visits all pages of the spans.
func (s *store) scan(ctx context.Context, spans []gate.Span, visit func(*page) error) error {
	for cursor := []byte(nil); ; {
		p, err := s.page(ctx, spans, cursor)
		if err != nil {
			return err
		}
		if err := visit(p); err != nil || bytes.Equal(p.End, spans[len(spans)-1].End) {
			return err
		}
		cursor = p.End
	}
}

// page reads the next keys at or after the cursor. One of the spans must end after it.
func (s *store) page(ctx context.Context, spans []gate.Span, cursor []byte) (p *page, err error) {
	span := spans[slices.IndexFunc(spans, func(s gate.Span) bool { return s.EndsAfter(cursor) })]
	if span.Contains(cursor) {
		span.Start = cursor
	}
	overtaken := func(err error) bool { return compacted(err) && s.revision == 0 }
	err = persistWhile(ctx, overtaken, func() (err error) {
		if p = (&page{Span: span}); s.paging != sampled {
			_, err = s.extend(ctx, p, span, s.pageKeys)
		} else if err = s.list(ctx, p); err == nil {
			err = s.sample(ctx, p)
		}
		if err != nil {
			s.pageKeys = max(s.pageKeys/2, 1)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, kv := range p.kvs {
		p.bytes += int64(len(s.prefix)) + size(kv)
	}
	if n := int64(len(p.kvs)); n > 0 && !bytes.Equal(p.End, span.End) {
		s.pageKeys = int(max(1, min(2*n, n*s.roundBytes/p.bytes, int64(pageKeysMax))))
	}
	return p, nil
}

// extend appends the first keys of a span to a page, at the page's revision, and moves its end behind them.
func (s *store) extend(ctx context.Context, p *page, span gate.Span, limit int) (resp *pb.RangeResponse, err error) {
	key, end := s.bounds(span)
	err = s.shrinking(ctx, limit, func(n int) (err error) {
		resp, err = s.once.Range(ctx, &pb.RangeRequest{
			Key: key, RangeEnd: end, Limit: int64(n), KeysOnly: s.paging != direct, Revision: cmp.Or(s.revision, p.header.GetRevision()),
		}, responseLimit)
		return err
	})
	if err != nil {
		return nil, err
	}
	p.header, p.kvs, p.End = cmp.Or(p.header, resp.Header), append(p.kvs, resp.Kvs...), span.End
	for _, kv := range resp.Kvs {
		kv.Key = kv.Key[len(s.prefix):]
	}
	if n := len(resp.Kvs); resp.More && n > 0 {
		p.End = successor(resp.Kvs[n-1].Key)
	}
	return resp, nil
}

// shrinking retries a read of n keys with half as many after each failure, which their size may have caused.
func (s *store) shrinking(ctx context.Context, n int, read func(n int) error) error {
	retriable := func(err error) bool { return transient(err) || tooLarge(err) && n > 0 }
	err := persistWhile(ctx, retriable, func() error {
		err := read(max(n, 1))
		if err != nil {
			n, s.roundBytes = n/2, max(s.roundBytes/2, roundBytesMin)
		} else {
			s.roundBytes = min(s.roundBytes+roundBytesMin, pageBytes)
		}
		return err
	})
	if tooLarge(err) && ctx.Err() != nil { // interrupted before a smaller read, so the server's limit is not the cause
		err = status.FromContextError(ctx.Err()).Err()
	}
	return s.conn.blame(err)
}

// list fills a page with names.
func (s *store) list(ctx context.Context, p *page) error {
	if s.namesMax == 0 {
		minor, _, err := s.version(ctx)
		if err != nil {
			return err
		}
		if s.namesMax = blindNames; minor >= 7 {
			s.namesMax = pageKeysMax
		}
	}
	for rest, began := p.Span, time.Now(); ; rest.Start = p.End {
		resp, err := s.extend(ctx, p, s.window(rest), min(s.namesMax, s.pageKeys-len(p.kvs)))
		switch {
		case err != nil:
			return err
		case resp.Count > int64(windowRequests*s.namesMax):
			s.depth++
		case len(resp.Kvs) == 0:
			s.depth /= 2
		case !resp.More:
			s.depth = max(s.depth-1, 0)
		}
		if bytes.Equal(p.End, rest.End) || len(p.kvs) >= s.pageKeys || time.Since(began) > listTime {
			return nil
		}
	}
}

// window narrows a span to the keys that share s.depth bytes with its start. etcd counts all keys of a requested span
// whatever the limit, which would make a scan in small requests quadratic.
func (s *store) window(span gate.Span) gate.Span {
	s.depth = min(s.depth, len(span.Start))
	if end := gate.Prefix(string(span.Start[:s.depth])).End; len(end) > 0 && span.EndsAfter(end) {
		span.End = end
	}
	return span
}

// sample reads the values of a page's names, and shortens the page if they turn out to be large.
func (s *store) sample(ctx context.Context, p *page) error {
	revision := cmp.Or(s.revision, p.header.Revision)
	unread := rand.New(rand.NewPCG(uint64(revision), uint64(crc32.ChecksumIEEE(p.Start)))).Perm(len(p.kvs))
	for read := int64(0); len(unread) > 0; {
		count, round := int64(len(p.kvs)-len(unread)), int64(blindValues)
		if read*int64(len(p.kvs)) > 2*pageBytes*count {
			half := len(p.kvs) / 2
			for _, kv := range p.kvs[half:] {
				read, p.wasted = read-int64(len(kv.Value)), p.wasted+int64(len(kv.Value))
			}
			p.kvs, p.End = p.kvs[:half], p.kvs[half].Key
			unread = slices.DeleteFunc(unread, func(i int) bool { return i >= half })
			continue
		}
		if count > 0 {
			round = max(1, min(max(count, blindValues), s.roundBytes*count/max(read, 1)))
		}
		keys := make([]string, min(int(round), len(unread)))
		for i := range keys {
			keys[i] = string(p.kvs[unread[i]].Key)
		}
		kvs, err := s.getSome(ctx, keys, revision)
		if err != nil {
			return err
		}
		for i, kv := range kvs {
			if kv == nil {
				return s.conn.blame(status.Errorf(codes.Unavailable, "its keys at revision %d have changed", revision))
			}
			kv.Key = kv.Key[len(s.prefix):]
			p.kvs[unread[i]], read = kv, read+int64(len(kv.Value))
		}
		unread = unread[len(kvs):]
	}
	return nil
}

// get reads keys at a revision. The result has their full names, and nil for each missing one.
func (s *store) get(ctx context.Context, keys []string, revision int64) (all []*mvccpb.KeyValue, _ error) {
	for len(all) < len(keys) {
		kvs, err := s.getSome(ctx, keys[len(all):], revision)
		if err != nil {
			return nil, err
		}
		all = append(all, kvs...)
	}
	return all, nil
}

// getSome is get, but reads only the first keys after a failure.
func (s *store) getSome(ctx context.Context, keys []string, revision int64) (kvs []*mvccpb.KeyValue, _ error) {
	read := func(ctx context.Context, keys []string) (kvs []*mvccpb.KeyValue, _ error) {
		txn := &pb.TxnRequest{}
		for _, key := range keys {
			txn.Success = append(txn.Success, getOp(s.prefix+key, revision))
		}
		resp, err := s.once.Txn(ctx, txn, responseLimit)
		for _, r := range resp.GetResponses() {
			kvs = append(kvs, found(r))
		}
		return kvs, err
	}
	err := s.shrinking(ctx, len(keys), func(n int) error {
		parts, err := concurrently(ctx, slices.Collect(slices.Chunk(keys[:n], s.txnGets)), getCallsMax, read)
		if kvs = slices.Concat(parts...); errors.Is(err, rpctypes.ErrGRPCTooManyOps) {
			s.txnGets = max(min(s.txnGets, n)/2, 1)
		}
		return err
	})
	return kvs, err
}
