package router

import (
	"context"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

const (
	// chunkKeysFirst is the number of keys in a stream's first chunk. The size of later chunks depends on the
	// bytes so far.
	chunkKeysFirst = 10
	// chunkKeysMax bounds the keys of a chunk. It matters for keys without values.
	chunkKeysMax = 1 << 16
	// The number of keys in a chunk is a guess. If they turn out to have more than chunkExcess times the
	// target size, and more than chunkExcessMin bytes, the chunk is read again with fewer.
	chunkExcess    = 8
	chunkExcessMin = 4 << 20
)

// Stream executes a range request that has passed the checks. It sends the range in chunks, all at one
// revision, each about as large as the greatest allowed request. The last chunk has a header with the
// revision, the count and "more". It reads the next chunk when send has returned, and does not change one that
// it has passed, so send may queue it.
//
// A stream outlives a compaction while the nodes have room for its history. If that is removed, the error is
// rpctypes.ErrGRPCCompacted.
func (c *Client) Stream(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	return c.stream(ctx, req, c.cfg.ChunkBytes, &timing{}, send)
}

// stream is Stream with chunks of about some bytes. It adds the timings of their reads to t.
func (c *Client) stream(
	ctx context.Context, req *pb.RangeRequest, chunkBytes int, t *timing, send func(*pb.RangeResponse) error,
) error {
	st := stream{
		chunkBytes: chunkBytes,
		client:     c, ctx: ctx, send: send, timing: t,
		req: proto.CloneOf(req), next: userSpan(req.Key, req.RangeEnd), limit: req.Limit,
	}
	if st.limit <= 0 {
		st.limit = math.MaxInt64
	}
	defer c.streams.remove(&st)
	return st.run()
}

// stream is the state of one Stream.
type stream struct {
	client *Client
	ctx    context.Context
	send   func(*pb.RangeResponse) error
	timing *timing
	req    *pb.RangeRequest
	next   ids.Span // what has not been sent yet
	limit  int64    // keys that may still be sent

	chunkBytes int

	at, current ids.Revision // the read revision, and the current one; 0 until the first chunk
	sent        int64
	fewer       int64 // if not 0, the last read was too large, and this many keys should fit
}

func (st *stream) run() error {
	chunk := int64(chunkKeysFirst)
	for {
		if p := auth.PassOf(st.ctx); p != nil && st.sent > 0 {
			// Check the permission again for each chunk, so that a long stream ends when it is revoked.
			if err := p.Renew(st.ctx, 0); err != nil {
				return err
			}
		}
		want := min(chunk, st.limit)
		kvs, end, err := st.readChunk(want)
		if err != nil {
			return err
		}
		if st.fewer > 0 {
			chunk, st.fewer = st.fewer, 0
			continue
		}
		// One key more than wanted shows that there are more.
		more := int64(len(kvs)) > want
		if more {
			end, st.next.Start = false, ids.Next(ids.UserKey(kvs[want-1].Key))
		}
		if more && want < st.limit {
			kvs = kvs[:want]
		}
		unsent := st.unsent(kvs)
		eval.SortChunk(st.req, kvs)
		kvs = kvs[:min(want, int64(len(kvs)))] // as in a Range, the limit drops the last key in sort order
		st.sent += int64(len(kvs))
		st.limit -= int64(len(kvs))
		if st.limit > 0 && !end {
			if len(kvs) == 0 {
				continue // an empty range; the next chunk begins after it
			}
			resp := &pb.RangeResponse{Kvs: kvs}
			if err := st.send(resp); err != nil {
				return err
			}
			chunk = nextChunk(chunk, unsent+proto.Size(resp), st.chunkBytes)
			continue
		}
		return st.last(kvs, end)
	}
}

// unsent returns the size of the values in a chunk that are read only to sort by them.
func (st *stream) unsent(kvs []*mvccpb.KeyValue) (size int) {
	if st.req.KeysOnly {
		for _, kv := range kvs {
			size += len(kv.Value)
		}
	}
	return size
}

// nextChunk returns the number of keys for the next chunk. It keeps chunks between half and twice the target
// size.
func nextChunk(keys int64, size, target int) int64 {
	switch {
	case size < target/2:
		keys *= 2
	case size > 2*target:
		keys /= 2
	}
	return max(1, min(keys, chunkKeysMax))
}

// last sends the last chunk. It has the header, the count of all keys, and whether the limit left out any.
// end reports that no keys follow those that were sent.
func (st *stream) last(kvs []*mvccpb.KeyValue, end bool) error {
	resp := &pb.RangeResponse{
		Header: &pb.ResponseHeader{Revision: int64(st.current)}, Kvs: kvs, Count: st.sent,
	}
	if !end {
		rest, err := st.count()
		if err != nil {
			return err
		}
		resp.Count, resp.More = st.sent+rest, rest > 0
	}
	st.client.NoteAnswered(resp.Header.Revision)
	return st.send(resp)
}

// reader prepares a read of the keys that have not been sent yet.
func (st *stream) reader() *reader {
	rd := &reader{client: st.client, req: st.req, span: st.next, class: budget.Reads}
	rd.t.start = time.Now()
	rd.ctx = deadlineContext{Context: st.ctx, at: rd.t.start.Add(st.client.timeout)}
	return rd
}

// release ends the use of a reader.
func (st *stream) release(rd *reader) {
	rd.ctx.release()
	st.timing.addChunk(&rd.t, rd.routes)
}

// count counts the keys that have not been sent.
func (st *stream) count() (int64, error) {
	rd := st.reader()
	defer st.release(rd)
	err := rd.untilDone(func(attempt int) (_ *Route, _ ids.NodeID, err error) {
		if rd.routes, err = st.client.resolver.locate(&rd.ctx, rd.routes[:0], rd.span); err != nil {
			return nil, 0, err
		}
		return rd.atRevision(st.at, eval.Query{CountOnly: true}, attempt)
	})
	return rd.resp.GetCount(), err
}

// readChunk is read for the next chunk. A chunk that is to be sorted continues in the following ranges, so that
// its order does not depend on where the ranges are split.
func (st *stream) readChunk(want int64) (kvs []*mvccpb.KeyValue, end bool, err error) {
	kvs, end, err = st.read(want)
	if st.req.SortTarget == pb.RangeRequest_KEY || st.fewer > 0 {
		return kvs, end, err
	}
	size := proto.Size(&pb.RangeResponse{Kvs: kvs})
	for err == nil && !end && int64(len(kvs)) <= want && size <= chunkExcess*st.chunkBytes {
		var more []*mvccpb.KeyValue
		if more, end, err = st.read(want - int64(len(kvs))); st.fewer > 0 {
			st.fewer = 0 // too large to add: the next chunk begins in that range
			break
		}
		kvs, size = append(kvs, more...), size+proto.Size(&pb.RangeResponse{Kvs: more})
	}
	return kvs, end, err
}

// read returns up to want+1 of the next keys, all from one range. end reports that the stream's span ends in
// that range. If end is false and there are at most want keys, the range has no more, and st.next begins
// after it.
func (st *stream) read(want int64) (kvs []*mvccpb.KeyValue, end bool, err error) {
	st.req.Limit = want
	q := eval.PlanRange(st.req) // it has values if the chunk is to be sorted by them
	q.Limit, q.SkipCount = want+1, true
	rd := st.reader()
	if want > 1 {
		rd.limit.most = max(chunkExcess*st.chunkBytes, chunkExcessMin)
	}
	defer st.release(rd)
	if st.at == 0 {
		rd.reported = ids.Revision(st.client.seen.revision.Load())
		err = rd.untilDone(func(attempt int) (*Route, ids.NodeID, error) { return st.begin(rd, attempt) })
		if err != nil {
			return nil, false, err
		}
	}
	span := rd.span
	err = rd.untilDone(func(attempt int) (*Route, ids.NodeID, error) {
		// Only one range is read at a time, so that a chunk never collects parts of many ranges.
		r, err := st.client.resolver.route(&rd.ctx, span.Start)
		if err != nil {
			return nil, 0, err
		}
		// A second look-up could find the range split, and the chunk would skip the keys of its right half.
		rd.routes, rd.span, end = append(rd.routes[:0], r), span, true
		if !span.Empty() && !r.desc.Span.Covers(span) {
			rd.span.End, end = r.desc.Span.End, false
		}
		return rd.atRevision(st.at, q, attempt)
	})
	if err != nil {
		return nil, false, err
	}
	if rd.limit.exceeded {
		st.fewer = max(1, min(want, int64(rd.limit.keys))/2)
		return nil, false, nil
	}
	st.client.exposed.note(st.at, rd.span)
	kvs = rd.resp.Kvs
	if !end && int64(len(kvs)) <= want {
		st.next.Start = rd.span.End
	}
	return kvs, end, nil
}

// begin chooses the revision of the stream. One claim of the first range is enough: it is at least as new as
// every write that completed before it, in any range.
func (st *stream) begin(rd *reader, attempt int) (*Route, ids.NodeID, error) {
	client := st.client
	r, err := client.resolver.route(&rd.ctx, rd.span.Start)
	if err != nil {
		return nil, 0, err
	}
	c, ok := client.ranges.LocalClaim(r.desc.ID)
	usable := st.req.Serializable && rd.recentEnough(c.Revision)
	if !usable || !client.seen.fresh(c, ok) {
		leader := client.leaders.of(r, attempt)
		begun := time.Now()
		claim, err := client.confirms.join(r.desc.ID, r.desc.Generation, leader).wait(&rd.ctx)
		rd.t.claim.add(time.Since(begun), r, leader)
		if st.req.Serializable && st.req.Revision <= 0 && rd.recentEnough(claim.Safe()) {
			claim.Revision = claim.Safe() // below all locks, so that the stream need not wait for transactions
		}
		switch {
		case err == nil:
			c = claim
		case !usable:
			return r, leader, err
		}
	}
	if err := permittedAt(&rd.ctx, c); err != nil {
		return nil, 0, err
	}
	if st.at, err = eval.ReadAt(st.req.Revision, c.Revision, max(c.Floor, client.Compacted())); err != nil {
		return nil, 0, err
	}
	st.current = rd.headerRevision(c.Revision)
	client.streams.add(st)
	return nil, 0, nil
}

// atRevision is one attempt to read rd.routes at a revision that is known to be current or past.
func (rd *reader) atRevision(at ids.Revision, q eval.Query, attempt int) (*Route, ids.NodeID, error) {
	client := rd.client
	var err error
	rd.t.on(rd.routes[0])
	rd.recheckLagging()
	rd.tickets, rd.claims = rd.tickets[:0], rd.claims[:0]
	for _, r := range rd.routes {
		if c, ok := client.ranges.LocalClaim(r.desc.ID); !r.local || ok && c.Revision >= at {
			rd.tickets = append(rd.tickets, ticket{})
		} else {
			rd.tickets = append(rd.tickets, client.askLeader(r, attempt))
		}
	}
	for i, t := range rd.tickets {
		// No claim is needed if the replica has applied the revision already, or if another node reads.
		var c rangegroup.Claim
		if t.batch != nil {
			r, begun := rd.routes[i], time.Now()
			c, err = client.awaitClaim(&rd.ctx, rd.routes[i:], rd.tickets[i:], attempt)
			t = rd.tickets[i]
			rd.t.claim.add(time.Since(begun), r, t.asked)
			if err != nil {
				return r, t.asked, err
			}
			if c.Revision < at {
				return r, t.asked,
					&ids.UnavailableError{Range: r.desc.ID, Reason: "claim is older than the read"}
			}
		}
		rd.claims = append(rd.claims, c)
	}
	rd.t.revision = at
	rd.beginSettles(at, rd.span)
	s, err := rd.newScan(at, q, rd.span)
	if err != nil {
		return nil, 0, err
	}
	err = rd.run(s)
	if rangegroup.IsCollected(err) {
		return nil, 0, rpctypes.ErrGRPCCompacted // the revision is fixed, so a retry would fail too
	}
	all, _ := s.result()
	rd.resp = &pb.RangeResponse{Kvs: all.KVs, Count: all.Count}
	return rd.failed, rd.asked, err
}
