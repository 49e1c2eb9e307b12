package rangeclient

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/internal/peer/replicas"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// reader is the state of one read: the ranges that it covers, and what each has contributed.
type reader struct {
	client *Client
	req    *pb.RangeRequest
	span   ids.Span
	q      eval.Query
	t      timing
	ctx    deadlineContext

	reported   ids.Revision // the highest revision that this node had shown to clients when the read began
	localTries int          // attempts of a serializable read with local claims
	guess      int          // selects the probable leader of a range without a hint; see leaderTracker.of

	routes  []*Route
	tickets []ticket
	claims  []rangegroup.Claim
	settles []*settlement // pending Settle requests, indexed like parts; nil if nothing is locked
	parts   []eval.Part
	// lagging has the ranges whose local replicas did not catch up in time for this read. Other nodes serve those.
	lagging      []ids.RangeID
	gaveUp       int // how often waiting for a local replica has timed out
	replicaCtx   deadlineContext
	limit        readLimit
	countsFailed bool // a batched count failed, so do not try another; see counts.go
	// Most reads cover one range. Its state is kept here, which saves allocations.
	one struct {
		routes  [1]*Route
		tickets [1]ticket
		claims  [1]rangegroup.Claim
		parts   [1]eval.Part
	}
}

// Read executes a validated Range request. The response's header has only the revision.
func (c *Client) Read(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	if isGet(req) && resumed(ctx, req) == nil {
		answer := make(chan *pb.RangeResponse, 1)
		g := &Get{Done: func(resp *pb.RangeResponse) { answer <- resp }}
		if g.Begin(ctx, c, req) {
			select {
			case resp := <-answer:
				if resp != nil {
					return resp, nil
				}
			case <-ctx.Done():
			}
			ctx = g.Resume(ctx)
		}
	}
	resp, _, err := c.read(ctx, req, readLimit{})
	return resp, err
}

// read is Read with a memory limit. The response is nil if the limit is exceeded.
func (c *Client) read(
	ctx context.Context, req *pb.RangeRequest, limit readLimit,
) (resp *pb.RangeResponse, _ readLimit, err error) {
	rd := &reader{client: c, req: req, span: userSpan(req.Key, req.RangeEnd), q: eval.PlanRange(req)}
	rd.reported = ids.Revision(c.seen.revision.Load())
	rd.setLimit(limit)
	rd.t.start = time.Now()
	skip := 0
	if g := resumed(ctx, req); g != nil {
		if why := g.why.Load(); why != nil && errors.Is(*why, errOverloaded) {
			return nil, rd.limit, errOverloaded
		}
		skip = rd.continueAfter(g)
	}
	rd.ctx = deadlineContext{Context: ctx, at: rd.t.start.Add(c.timeout)}
	defer rd.ctx.release()
	rd.routes, rd.tickets = rd.one.routes[:0], rd.one.tickets[:0]
	rd.claims, rd.parts = rd.one.claims[:0], rd.one.parts[:0]

	err = rd.untilDone(func(attempt int) (*Route, ids.NodeID, error) {
		if req.Serializable {
			return rd.serializable(attempt)
		}
		return rd.linearizable(skip + attempt)
	})
	rd.t.ranges = rd.routes
	c.requests.finish(ctx, &rd.t, req, err)
	if err != nil || rd.limit.exceeded {
		return nil, rd.limit, err
	}
	resp = eval.Assemble(req, rd.parts)
	resp.Header.Revision = int64(rd.headerRevision(rd.t.revision))
	c.cache.exposed.note(rd.t.revision, rd.routes...)
	c.NoteAnswered(resp.Header.Revision)
	return resp, rd.limit, nil
}

// untilDone retries an attempt until it succeeds, fails permanently or times out. try returns the range and the node
// that its error comes from.
func (rd *reader) untilDone(try func(attempt int) (*Route, ids.NodeID, error)) error {
	for attempt := 0; ; attempt++ {
		rd.guess = attempt
		r, asked, err := try(attempt)
		if err == nil {
			if left, ok := errors.AsType[*abandonedError](rd.t.why); ok {
				rd.client.Replicas().NoteRetry(left.route.desc, left.at, time.Since(rd.t.sent))
			}
			return nil
		}
		if refusal := checkAgain(&rd.ctx, err); refusal != nil {
			return refusal
		}
		retry, now := false, false
		switch {
		case r != nil:
			retry, now = rd.client.leaders.handleReadError(err, r, asked)
		case !IsContext(err) && !IsStatus(err):
			retry = true // there is no route yet
		}
		if rd.ctx.Err() != nil {
			return TimeoutError(rd.ctx.Context, err)
		}
		if !retry {
			return ReadError(rd.ctx.Context, err)
		}
		rd.client.metrics.retries.Inc()
		rd.t.attempts++
		if d := pause(attempt, now); d > 0 && !clock.Sleep(&rd.ctx, d) {
			return TimeoutError(rd.ctx.Context, err)
		}
		rd.t.retrying(err)
		if errors.Is(err, errFollower) {
			attempt-- // the guess of the leader has not been disproved, and the next one may be that follower
		}
	}
}

// linearizable makes one attempt. It fetches new claims for all ranges, then reads every part at the lowest of their
// revisions.
func (rd *reader) linearizable(attempt int) (*Route, ids.NodeID, error) {
	client := rd.client
	var err error
	if rd.routes, err = client.resolver.locate(&rd.ctx, rd.routes[:0], rd.span); err != nil {
		return nil, 0, err
	}
	rd.t.on(rd.routes[0])
	rd.recheckLagging()
	if len(rd.routes) == 1 && !rd.here(rd.routes[0]) {
		return rd.forward(attempt)
	}
	rd.tickets = client.askLeaders(rd.tickets[:0], rd.routes, attempt)
	begun := time.Now()
	rd.claims = rd.claims[:0]
	for i := range rd.tickets {
		c, err := client.awaitClaim(&rd.ctx, rd.routes[i:], rd.tickets[i:], attempt)
		t := rd.tickets[i]
		now := time.Now()
		rd.t.claim.add(now.Sub(begun), rd.routes[i], t.asked)
		if begun = now; err != nil {
			return rd.routes[i], t.asked, err
		}
		rd.claims = append(rd.claims, c)
	}
	return rd.readAtClaims()
}

// readAtClaims reads every part at the lowest revision of the claims.
func (rd *reader) readAtClaims() (*Route, ids.NodeID, error) {
	current, floor := rd.claims[0].Revision, rd.claims[0].Floor
	for _, c := range rd.claims[1:] {
		current, floor = min(current, c.Revision), max(floor, c.Floor)
	}
	raise(&rd.client.seen.floor, int64(floor))
	if err := permittedAt(&rd.ctx, rd.claims...); err != nil {
		return nil, 0, err
	}
	at, err := eval.ReadAt(rd.req.Revision, current, floor)
	if err != nil {
		return nil, 0, err
	}
	rd.t.revision = current
	return rd.readParts(at)
}

// readParts reads all parts at a revision. First it concurrently requests the parts without a local replica from
// other nodes, and asks leaders to settle locked parts. Then it reads the local parts one at a time, in the order in
// which the limit applies, so that once it is reached, later parts need only be counted.
func (rd *reader) readParts(at ids.Revision) (*Route, ids.NodeID, error) {
	if invariants.Enabled {
		invariants.Must(checkRoutes(rd.span, rd.routes))
	}
	n := len(rd.routes)
	rd.limit.have, rd.limit.keys = 0, 0
	rd.parts = append(rd.parts[:0], make([]eval.Part, n)...)
	remote := remoteParts{at: at, ahead: partsAhead, counting: rd.q.CountOnly}
	remote.counts.ask(rd, at)
	defer remote.counts.stop()
	remote.ask(rd)
	rd.beginSettles(at)
	q := rd.q
	for k := range n {
		i := k
		if q.Reverse {
			i = n - 1 - k
		}
		if rd.here(rd.routes[i]) {
			if asked, err := rd.readLocal(i, at, q); err != nil {
				return rd.routes[i], asked, err
			}
		} else if asked, err := remote.take(rd, i); err != nil {
			return rd.routes[i], asked, err
		}
		if rd.limit.add(rd.parts[i].KVs) {
			return nil, 0, nil
		}
		if q.Top.Keep > 0 && i > 0 {
			rd.selectTop(&rd.parts[i-1], &rd.parts[i])
		}
		if rd.limit.most > 0 {
			q.Bytes = max(1, rd.limit.most-rd.limit.have)
		}
		if q.Limit > 0 {
			if q.Limit -= int64(len(rd.parts[i].KVs)); q.Limit <= 0 {
				q.Limit, q.CountOnly, q.WithValue = 0, true, false
			}
		}
		remote.counting = q.CountOnly
		remote.ask(rd)
	}
	if !remote.counts.addTo(rd) {
		rd.countsFailed = true
		return rd.readParts(at)
	}
	return nil, 0, nil
}

// readLocal reads one part from the local replica. It first waits until the replica has applied the claim's
// index, and that of the leader's Settle if there is one. asked is the node that an error comes from.
func (rd *reader) readLocal(i int, at ids.Revision, q eval.Query) (asked ids.NodeID, err error) {
	client, d := rd.client, rd.routes[i].desc
	index, asked, err := rd.settled(&rd.ctx, i)
	if err != nil {
		return asked, err
	}
	begun := time.Now()
	err = rd.waitApplied(d.ID, index)
	applied := time.Now()
	rd.t.apply.add(applied.Sub(begun), rd.routes[i], client.self)
	if err != nil {
		return client.self, err
	}
	rd.parts[i], err = client.readReplica(&rd.ctx, rd.t.start, budget.Reads, d.ID, rd.sub(i), at, q)
	rd.t.read.add(time.Since(applied), rd.routes[i], client.self)
	return client.self, err
}

// sub returns the part of the request's span that lies in range i.
func (rd *reader) sub(i int) ids.Span {
	if len(rd.routes) == 1 {
		return rd.span
	}
	return rd.span.Intersect(rd.routes[i].desc.Span)
}

// remoteParts are the parts that other nodes read.
type remoteParts struct {
	answers map[int]chan answer
	asked   map[int]replicas.Choice
	at      ids.Revision
	next    int // in reading order, earlier parts are local or already requested

	counts   remoteCounts
	counting bool // no more keys are needed
	ahead    int  // with batched counts: limits the calls in flight while keys are still needed
}

// ask requests the parts without a local replica: all of them, or as many as the read's memory limit allows.
func (p *remoteParts) ask(rd *reader) {
	for n := len(rd.routes); p.next < n && len(p.answers) < rd.limit.ahead(n); p.next++ {
		i := p.next
		if rd.q.Reverse {
			i = n - 1 - i
		}
		r := rd.routes[i]
		if rd.here(r) || p.counting && p.counts.has(i) {
			continue
		}
		if p.counts.has(i) && len(p.answers) >= p.ahead {
			break
		}
		if p.answers == nil {
			p.answers, p.asked = make(map[int]chan answer), make(map[int]replicas.Choice)
		}
		ch, span := make(chan answer, 1), rd.sub(i)
		p.answers[i], p.asked[i] = ch, rd.choose(r, rd.guess)
		rd.client.askReplica(&rd.ctx, r, p.asked[i], rd.req, callPart{
			at: p.at, span: span, index: indexFor(&rd.claims[i], span, p.at),
			skipCount: rd.q.SkipCount || p.counts.has(i), bytes: rd.limit.remoteBytes(),
		}, func(b []byte, err error) { ch <- answer{bytes: b, err: err} })
	}
}

// take waits for a part and stores it.
func (p *remoteParts) take(rd *reader, i int) (asked ids.NodeID, err error) {
	if p.counting && p.counts.has(i) {
		delete(p.answers, i)
		return 0, nil
	}
	begun := time.Now()
	defer func() { rd.t.remote.add(time.Since(begun), rd.routes[i], p.asked[i].Node) }()
	select {
	case a := <-p.answers[i]:
		delete(p.answers, i)
		if a.err != nil {
			return p.asked[i].Node, a.err
		}
		var resp pb.RangeResponse
		if err := decodeReply(a.bytes, &resp); err != nil {
			return p.asked[i].Node, err
		}
		r := rd.routes[i]
		if err := rd.readRest(&rd.ctx, r, p.asked[i], rd.req, rd.sub(i), p.at, &resp); err != nil {
			return p.asked[i].Node, err
		}
		rd.parts[i] = eval.Part{KVs: resp.Kvs, Count: resp.Count}
		if p.counts.has(i) {
			rd.parts[i].Count, p.ahead = 0, min(2*p.ahead, len(rd.routes))
		}
		return p.asked[i].Node, nil
	case <-rd.ctx.Done():
		return p.asked[i].Node, rd.ctx.Err()
	}
}

// forward sends a single-range read to another node.
// That node does not know which revisions this node's clients have seen. If its response is too old for them, forward
// repeats the read as a linearizable one.
func (rd *reader) forward(attempt int) (*Route, ids.NodeID, error) {
	r, asked, err := rd.ask(rd.req, attempt)
	behind := rd.req.Serializable && (err == nil && !rd.recentEnough(rd.t.revision) ||
		errors.Is(err, rpctypes.ErrGRPCFutureRev) && ids.Revision(rd.req.Revision) <= rd.reported)
	if !behind {
		return r, asked, err
	}
	newest := proto.CloneOf(rd.req)
	newest.Serializable = false
	return rd.ask(newest, attempt)
}

// ask sends a single-range read to another node.
func (rd *reader) ask(req *pb.RangeRequest, attempt int) (*Route, ids.NodeID, error) {
	client, r, ctx := rd.client, rd.routes[0], &rd.ctx
	choice := rd.choose(r, attempt)
	node, begun := choice.Node, time.Now()
	rd.limit.have, rd.limit.keys = 0, 0
	resp, err := client.readThere(ctx, r, choice, req, callPart{bytes: rd.limit.remoteBytes()})
	rd.t.remote.add(time.Since(begun), r, node)
	if err != nil {
		return r, node, err
	}
	at := ids.Revision(resp.Header.GetRevision())
	if req.Revision > 0 {
		at = ids.Revision(req.Revision)
	}
	if err := rd.readRest(ctx, r, choice, req, rd.span, at, resp); err != nil {
		return r, node, err
	}
	rd.limit.add(resp.Kvs)
	rd.parts = append(rd.parts[:0], eval.Part{KVs: resp.Kvs, Count: resp.Count})
	rd.t.revision = ids.Revision(resp.Header.GetRevision())
	return nil, 0, nil
}

// readThere has another node read a range, or a part of it, and waits for the response.
func (c *Client) readThere(
	ctx *deadlineContext, r *Route, at replicas.Choice, req *pb.RangeRequest, part callPart,
) (*pb.RangeResponse, error) {
	ch := make(chan answer, 1)
	c.askReplica(ctx, r, at, req, part, func(b []byte, err error) { ch <- answer{bytes: b, err: err} })
	var a answer
	select {
	case a = <-ch:
	case <-ctx.Done():
		a.err = ctx.Err()
	}
	if a.err != nil {
		return nil, a.err
	}
	resp := &pb.RangeResponse{}
	return resp, decodeReply(a.bytes, resp)
}
