package router

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/invariants"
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
	class  budget.Class // of the memory that the caller holds
	t      timing
	ctx    deadlineContext

	reported   ids.Revision // the highest revision that this node had shown to clients when the read began
	localTries int          // attempts of a serializable read with local claims
	guess      int          // selects the probable leader of a range without a hint; see leaderTracker.of
	locked     *lockedError // from a Get that has met a lock; nil once its claim has been used

	routes   []*Route
	tickets  []ticket
	claims   []rangegroup.Claim
	settles  []*settlement // pending Settle requests, indexed like routes; nil if nothing is locked
	caughtUp bool          // the local replicas have applied the claims and the settlements
	resp     *pb.RangeResponse
	// The range and the node that the error of an attempt comes from.
	failed *Route
	asked  ids.NodeID
	// lagging has the ranges whose local replicas did not catch up in time for this read. Other nodes serve those.
	lagging    []ids.RangeID
	gaveUp     int // how often waiting for a local replica has timed out
	replicaCtx deadlineContext
	limit      readLimit
	// Most reads cover one range. Its state is kept here, which saves allocations.
	one struct {
		routes  [1]*Route
		tickets [1]ticket
		claims  [1]rangegroup.Claim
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
	rd := &reader{client: c, req: req, span: userSpan(req.Key, req.RangeEnd), class: budget.Reads, limit: limit}
	rd.reported = ids.Revision(c.seen.revision.Load())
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
	rd.routes, rd.tickets, rd.claims = rd.one.routes[:0], rd.one.tickets[:0], rd.one.claims[:0]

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
	resp = rd.resp
	resp.Header = &pb.ResponseHeader{Revision: int64(rd.headerRevision(rd.t.revision))}
	c.exposed.noteRead(rd.routes[0], rd.span, rd.t.revision, resp)
	c.NoteAnswered(resp.Header.Revision)
	return resp, rd.limit, nil
}

// untilDone retries an attempt until it succeeds, fails permanently or times out. try returns the range and the node
// that its error comes from.
func (rd *reader) untilDone(try func(attempt int) (*Route, ids.NodeID, error)) error {
	for attempt := 0; ; attempt++ {
		rd.guess, rd.failed, rd.asked, rd.limit.exceeded = attempt, nil, 0, false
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

func (rd *reader) fail(r *Route, asked ids.NodeID, err error) error {
	rd.failed, rd.asked = r, asked
	return err
}

// linearizable makes one attempt. It gets claims for all ranges, then reads every part at the lowest of their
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
	if rd.reuseClaim() {
		return rd.readAtClaims()
	}
	if err := rd.fetchClaims(attempt); err != nil {
		return rd.failed, rd.asked, err
	}
	return rd.readAtClaims()
}

// fetchClaims gets a new claim for each route.
func (rd *reader) fetchClaims(attempt int) error {
	client := rd.client
	rd.tickets = client.askLeaders(rd.tickets[:0], rd.routes, attempt)
	begun := time.Now()
	rd.claims = rd.claims[:0]
	for i := range rd.tickets {
		c, err := client.awaitClaim(&rd.ctx, rd.routes[i:], rd.tickets[i:], attempt)
		t := rd.tickets[i]
		now := time.Now()
		rd.t.claim.add(now.Sub(begun), rd.routes[i], t.asked)
		if begun = now; err != nil {
			return rd.fail(rd.routes[i], t.asked, err)
		}
		rd.claims = append(rd.claims, c)
	}
	return nil
}

// claimed returns the revisions at which all claims allow reads.
func (rd *reader) claimed() (current, floor ids.Revision) {
	current, floor = rd.claims[0].Revision, rd.claims[0].Floor
	for _, c := range rd.claims[1:] {
		current, floor = min(current, c.Revision), max(floor, c.Floor)
	}
	return current, floor
}

// readAtClaims executes the request at the lowest revision of the claims.
func (rd *reader) readAtClaims() (*Route, ids.NodeID, error) {
	if invariants.Enabled {
		invariants.Must(checkRoutes(rd.span, rd.routes))
	}
	current, floor := rd.claimed()
	raise(&rd.client.seen.floor, int64(floor))
	if err := permittedAt(&rd.ctx, rd.claims...); err != nil {
		return nil, 0, err
	}
	at, err := eval.ReadAt(rd.req.Revision, current, floor)
	if err != nil {
		return nil, 0, err
	}
	rd.t.revision, rd.resp = current, &pb.RangeResponse{}
	rd.beginSettles(at, rd.span)
	err = rd.readRanges(rangeRead{rd.req, at, rd.resp})
	return rd.failed, rd.asked, err
}

// forward sends a single-range read to another node.
// That node does not know which revisions this node's clients have seen. If its response is too old for them, forward
// repeats the read as a linearizable one.
func (rd *reader) forward(attempt int) (*Route, ids.NodeID, error) {
	rd.guess = attempt
	r, asked, err := rd.ask(rd.req)
	behind := rd.req.Serializable && (err == nil && !rd.recentEnough(rd.t.revision) ||
		errors.Is(err, rpctypes.ErrGRPCFutureRev) && ids.Revision(rd.req.Revision) <= rd.reported)
	if !behind {
		return r, asked, err
	}
	newest := proto.CloneOf(rd.req)
	newest.Serializable = false
	return rd.ask(newest)
}

// ask has another node choose the revision of a single-range read. Its response is the first round of the scan.
func (rd *reader) ask(req *pb.RangeRequest) (*Route, ids.NodeID, error) {
	r, first := rd.routes[0], &pb.RangeResponse{}
	to, begun := rd.choose(r), time.Now()
	err := rd.client.askReplica(rd.ctx.real(), r, to, req, callPart{bytes: rd.limit.remoteBytes()}, first)
	if rd.t.remote.add(time.Since(begun), r, to.Node); err != nil {
		return r, to.Node, err
	}
	rd.t.revision = ids.Revision(first.Header.GetRevision())
	s := &scan{at: rd.t.revision, q: eval.PlanRange(req)}
	if req.Revision > 0 {
		s.at = ids.Revision(req.Revision)
	}
	s.shares = []share{{span: rd.span, rest: rd.span, want: s.q.Limit, asked: &part{resp: first}}}
	rd.claims = append(rd.claims[:0], rangegroup.Claim{})
	rd.absorb(s)
	err = rd.run(s)
	all, _ := s.result()
	rd.resp = eval.Assemble(req, []eval.Part{all})
	return rd.failed, rd.asked, err
}
