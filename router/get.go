package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router/replicas"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Get is the fast path of a linearizable single-key read. It occupies no goroutine while it waits in a batch, and one
// goroutine then completes several Gets.
//
//	Begin ─┬─ replica here ─► batch of claims ─► local read ─┬─► Done(resp)
//	       └─ none ─────────► batch of gets (remoteget.go) ──┤
//	                                                         └─► Done(nil) ─► Resume, Read
//
// Whatever needs more than a claim and an up-to-date replica is left to Read: locks, moved leaders and ranges,
// changed permissions, and errors for the client.
type Get struct {
	// Run runs f on a goroutine. If Run is nil, the client starts one.
	Run func(f func())
	// Done is called exactly once. The response's header has only the revision. If resp is nil, Read has to
	// serve the request, and Done must not block.
	Done func(resp *pb.RangeResponse)

	ctx   context.Context
	req   *pb.RangeRequest
	span  ids.Span
	of    confirmItem
	auth  uint64 // the version of users and roles at which it was authorized
	route *Route // nil if it is served on behalf of another node
	asked replicas.Choice
	begun time.Time
	item  int                   // its index in the batch
	why   atomic.Pointer[error] // the reason for a failure; set before Done(nil)

	duplicates int           // how many more gets of another node share its result
	waited     time.Duration // for the replica, on behalf of another node
}

// getsEach is how many cached reads one goroutine serves.
const getsEach = 16

var errPanicked = errors.New("the read has panicked")

func isGet(req *pb.RangeRequest) bool { return len(req.RangeEnd) == 0 && !req.Serializable }

// Begin starts a validated read. It returns false if Read has to serve the request; see "The fast path" in
// docs/internals/protocols.md.
func (g *Get) Begin(ctx context.Context, c *Client, req *pb.RangeRequest) bool {
	if !isGet(req) || c.requests.traces(ctx) {
		return false
	}
	span := userSpan(req.Key, nil)
	r := c.cache.lookup(span.Start)
	if r == nil {
		return false
	}
	g.ctx, g.req, g.span, g.route, g.begun = ctx, req, span, r, time.Now()
	g.of, g.auth, g.asked = confirmItem{r.desc.ID, r.desc.Generation}, permittedBy(ctx), replicas.Leader(c.leaders.of(r, 0))
	if !r.local {
		g.asked = c.Replicas().Nearest(r.desc, g.asked.Leader)
		return c.confirms.getThere(g)
	}
	return c.confirms.getHere(g.asked.Leader, g) == nil
}

// getHere puts reads of local replicas into the next batch of claims for their leader's node.
func (c *confirmer) getHere(leader ids.NodeID, gets ...*Get) error {
	joined, err := c.claimQueue.Add(leader, len(gets), 0, func(b *batch) {
		for _, g := range gets {
			if g.item = b.add(g.of); g.route == nil && leader != c.self {
				b.countDiverted(g.item)
			}
		}
		b.gets = append(b.gets, gets...)
	})
	joined.Flush()
	return err
}

// getRunner completes the Gets of a batch that has ended: it reads the local replicas, or delivers the results of
// another node. It sends nothing and never retries.
type getRunner struct {
	self            ids.NodeID
	ranges          Ranges
	disk            diskread.Gate
	memory          *budget.Broker
	sequencer       Sequencer // only for its estimate of the round trip
	tasks           *tasks.Group
	electionTimeout time.Duration
	timeout         time.Duration // of one client request

	// These record the outcome of a Get for a client of this node.
	exposed  *exposed
	leaders  *leaderTracker
	seen     *watermarks
	requests *requestLog
	metrics  *metrics

	outstanding atomic.Int64  // this node's Gets that are queued for other nodes, or in flight
	applies     pace.Patience // adaptive timeout for other nodes' Gets that wait for a local replica
	stuck       sync.Map      // has the ids.RangeID of each replica for which that wait has timed out
}

// readGets starts the reads of a completed batch of claims. Those whose replica has yet to apply the claim's index
// wait on separate goroutines, so that they do not delay the others.
func (gr *getRunner) readGets(b *batch, err error) {
	b.ended, b.err = time.Now(), err
	slices.SortFunc(b.gets, func(x, y *Get) int {
		if order := compareGets(x, y); order != 0 {
			return order
		}
		return bytes.Compare(x.span.Start, y.span.Start) // neighbors then find their tables and blocks open
	})
	var ready []*Get
	for same := range groupGets(b.gets) {
		claim, err := b.claim(same[0].item)
		if err != nil || !IsContext(gr.ranges.WaitApplied(noWait, same[0].of.id, claim.Index)) {
			ready = append(ready, same...)
			continue
		}
		gr.runGets(same, func(gets []*Get) { gr.readWhenApplied(b, gets) })
	}
	gr.runGets(ready, func(gets []*Get) { gr.readEach(b, gets) })
}

// compareGets orders reads so that those with the same wait are adjacent: by claim, then local before remote.
func compareGets(a, b *Get) int {
	switch {
	case a.item != b.item || (a.route == nil) == (b.route == nil):
		return cmp.Compare(a.item, b.item)
	case a.route == nil:
		return 1
	}
	return -1
}

// groupGets yields the runs of reads with the same wait.
func groupGets(gets []*Get) iter.Seq[[]*Get] {
	return func(yield func([]*Get) bool) {
		for rest := gets; len(rest) > 0; {
			n := 1
			for n < len(rest) && compareGets(rest[0], rest[n]) == 0 {
				n++
			}
			if !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// noWait is a canceled context, with which WaitApplied checks without blocking.
var noWait = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// runGets divides reads among goroutines that call f.
func (gr *getRunner) runGets(gets []*Get, f func([]*Get)) {
	for chunk := range slices.Chunk(gets, getsEach) {
		if run := chunk[0].Run; run != nil {
			run(func() { f(chunk) })
		} else if !gr.tasks.Run(func(context.Context) { f(chunk) }) {
			failGets(chunk, &ids.UnavailableError{Reason: "closing, or too many reads"})
		}
	}
}

// readWhenApplied serves reads with the same claim once the local replica has applied its index.
func (gr *getRunner) readWhenApplied(b *batch, gets []*Get) {
	g := gets[0]
	if g.route == nil {
		gr.readForOthers(b, gets)
	} else if gr.awaitApplied(g.of.id, b.claims[g.item].Index, replicaTimeout(b.ended.Sub(g.begun), gr.electionTimeout)) {
		gr.readEach(b, gets)
	} else {
		failGets(gets, errBehind)
	}
}

// awaitApplied returns false if the local replica has not applied an index in time and still exists.
func (gr *getRunner) awaitApplied(id ids.RangeID, index uint64, timeout time.Duration) bool {
	ctx := deadlineContext{Context: gr.tasks.Context(), at: time.Now().Add(timeout)}
	defer ctx.release()
	return !IsContext(gr.ranges.WaitApplied(&ctx, id, index))
}

// readEach serves reads that need not wait for their replica.
func (gr *getRunner) readEach(b *batch, gets []*Get) {
	applied := time.Now()
	var rest []*Get
	if len(gets) > 1 && !gr.disk.Cold() {
		gr.ranges.ReadTogether(b.positions(gets), func(from rangegroup.Reader) { rest = gr.readCached(from, b, gets, applied) })
	} else {
		rest = gr.readCached(gr.ranges, b, gets, applied)
	}
	if len(rest) > 0 {
		gr.readCold(b, rest, applied)
	}
}

// readCached serves reads until the disk turns cold, and returns the others.
func (gr *getRunner) readCached(from rangegroup.Reader, b *batch, gets []*Get, applied time.Time) (rest []*Get) {
	for i, g := range gets {
		if gr.disk.Cold() {
			return gets[i:]
		}
		gr.serve(from, b, g, applied)
	}
	return nil
}

// positions returns the log indexes that some reads of a batch need.
func (b *batch) positions(gets []*Get) (needed []rangegroup.LogPosition) {
	for same := range groupGets(gets) {
		if claim, err := b.claim(same[0].item); err == nil {
			needed = append(needed, rangegroup.LogPosition{Range: same[0].of.id, Index: claim.Index})
		}
	}
	return needed
}

// serve completes one read. applied is when its wait for the replica ended.
func (gr *getRunner) serve(from rangegroup.Reader, b *batch, g *Get, applied time.Time) {
	claim, err := b.claim(g.item)
	var resp *pb.RangeResponse
	if err == nil {
		resp, err = g.read(gr, from, &claim)
	} else if g.route != nil {
		gr.leaders.handleReadError(err, g.route, g.asked.Leader)
	}
	switch {
	case err != nil:
		g.fail(err)
	case g.route == nil:
		g.Done(resp)
	default:
		raise(&gr.seen.floor, int64(claim.Floor))
		var t timing
		t.claim.add(b.ended.Sub(g.begun), g.route, g.asked.Leader)
		t.apply.add(applied.Sub(b.ended), g.route, gr.self)
		t.read.add(time.Since(applied), g.route, gr.self)
		g.succeed(gr, resp, &t)
	}
}

// read reads the local replica with a claim.
func (g *Get) read(gr *getRunner, from rangegroup.Reader, claim *rangegroup.Claim) (resp *pb.RangeResponse, err error) {
	defer func() {
		if recover() != nil {
			resp, err = nil, errPanicked // Read hits the same panic, and there it fails only this request
		}
	}()
	if err := g.ctx.Err(); err != nil {
		return nil, err
	}
	if g.auth < claim.Fence {
		return nil, &ids.AuthOldError{Version: claim.Fence}
	}
	at, err := eval.ReadAt(g.req.Revision, claim.Revision, claim.Floor)
	if err != nil {
		return nil, err
	}
	if locked, _ := lockedBelow(claim, []ids.Span{g.span}, at); len(locked) > 0 {
		return nil, &lockedError{route: g.route, leader: g.asked.Leader, claim: *claim}
	}
	// The wait may have ended because the replica was removed, and a new one may have taken its place.
	if err := gr.ranges.WaitApplied(noWait, g.of.id, claim.Index); err != nil {
		return nil, err
	}
	var part [1]eval.Part
	q := eval.PlanRange(g.req)
	q.Duplicates = g.duplicates
	if part[0], err = from.Read(g.ctx, g.of.id, g.span, at, q); err != nil {
		return nil, err
	}
	resp = eval.Assemble(g.req, part[:])
	resp.Header.Revision = int64(claim.Revision)
	return resp, nil
}

// succeed completes a read for a client of this node. t has its timings.
func (g *Get) succeed(gr *getRunner, resp *pb.RangeResponse, t *timing) {
	raise(&gr.seen.revision, resp.Header.Revision)
	t.start, t.revision = g.begun, ids.Revision(resp.Header.Revision)
	gr.exposed.noteRead(g.route, g.span, t.revision, resp)
	t.on(g.route)
	gr.requests.finish(g.ctx, t, g.req, nil)
	g.Done(resp)
}

func (g *Get) fail(why error) {
	g.why.Store(&why)
	g.Done(nil)
}

func failGets(gets []*Get, why error) {
	for _, g := range gets {
		g.fail(why)
	}
}

type resumedKey struct{}

// Resume returns the context with which Read continues a read that has begun. Read then keeps the original
// deadline, and does not join another batch of gets.
func (g *Get) Resume(ctx context.Context) context.Context {
	return context.WithValue(ctx, resumedKey{}, g)
}

// resumed returns the first attempt of a request, or nil.
func resumed(ctx context.Context, req *pb.RangeRequest) *Get {
	if g, ok := ctx.Value(resumedKey{}).(*Get); ok && g.req == req {
		return g
	}
	return nil
}

// continueAfter counts a failed Get as the reader's first attempt. It returns how many leader guesses that attempt
// has ruled out: none if the node was reachable and did not deny being the leader.
func (rd *reader) continueAfter(g *Get) (guesses int) {
	rd.t.start = g.begun
	why := g.why.Load()
	if why == nil {
		return 0
	}
	rd.client.metrics.retries.Inc()
	rd.t.attempts++
	rd.t.retrying(*why)
	rd.locked, _ = errors.AsType[*lockedError](*why)
	if errors.Is(*why, errBehind) {
		rd.lagging, rd.gaveUp = append(rd.lagging, g.of.id), 1
	}
	if isResponse(*why) && !errors.As(*why, new(*ids.NotLeaderError)) {
		return 0
	}
	return 1
}
