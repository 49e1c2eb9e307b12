package router

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// ServeRead reads for a node that has no replica of a range. It is the argument of
// rangegroup.Host.HandleRange. The response is one part, which the other node assembles with others. The
// revision in its header is the current one.
//
// ServeRead does not forward to further nodes: it returns the error instead.
func (c *Client) ServeRead(call *pontoonpb.RangeCall, done func(*pb.RangeResponse, error)) {
	ok := c.served.Run(func(ctx context.Context) { done(c.serveRead(ctx, call)) })
	if !ok {
		done(nil,
			&ids.UnavailableError{Range: ids.RangeID(call.RangeId), Reason: "closing, or too many reads"})
	}
}

func (c *Client) serveRead(ctx context.Context, call *pontoonpb.RangeCall) (*pb.RangeResponse, error) {
	begun := time.Now()
	ctx, cancel := context.WithTimeout(ctx, min(c.timeout, cmp.Or(time.Duration(call.TimeoutMs)*time.Millisecond, c.timeout)))
	defer cancel()
	if len(call.Parts) > 0 {
		// HandleRange takes a RangeResponse. One with only unknown fields is encoded as exactly these bytes.
		encoded, err := proto.Marshal(&pontoonpb.MultiReply{Results: c.serveParts(ctx, begun, call)})
		resp := &pb.RangeResponse{}
		resp.ProtoReflect().SetUnknown(encoded)
		return resp, err
	}
	sv := served{client: c, call: call}
	if err := sv.prepare(ctx, within(call.Room, c.pieceBytes())); err != nil {
		return nil, err
	}
	g, err := c.memory.Take(ctx, budget.Pieces, budget.Flow{}, pieceMemory(&sv.req, sv.part.q.Bytes))
	if err != nil {
		return nil, errNoMemory
	}
	defer g.Done()
	return sv.read(ctx, begun)
}

var errNoMemory error = &ids.UnavailableError{Reason: "other nodes read too much here"}

// within returns the size that a call asks for, up to a limit. 0 asks for the limit.
func within(asked uint64, limit int) int {
	return int(min(cmp.Or(asked, uint64(limit)), uint64(limit)))
}

// serveParts reads the parts of a call. It takes memory only when all their replicas are ready, so that a stuck range
// cannot starve the reads of others.
func (c *Client) serveParts(ctx context.Context, begun time.Time, call *pontoonpb.RangeCall) (results []*pontoonpb.MultiResult) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var first sync.Once
	failed := func(i int, err error) bool {
		if err != nil {
			first.Do(func() { results = []*pontoonpb.MultiResult{{Index: uint32(i), Error: wire.ErrorToProto(err)}} })
			cancel()
		}
		return err != nil
	}
	n, workers, room := len(call.Parts), 1, within(call.Room, c.pieceBytes()/2)
	all, parts := make([]served, n), make([]*part, n)
	for i, p := range call.Parts {
		p.Auth, p.Leader = call.Auth, call.Leader
		if all[i].client, all[i].call, parts[i] = c, p, &all[i].part; p.Index == 0 {
			workers++ // it may need round trips for a claim and a Settle
		}
	}
	waiting := ctx
	if call.Leader != 0 { // the caller probes only the first range, so name a lagging one before it abandons the call
		var stop context.CancelFunc
		waiting, stop = context.WithTimeout(ctx, c.cfg.ElectionTimeout/2)
		defer stop()
	}
	c.served.Each(n, min(workers, overlapMax), func(i int) { failed(i, all[i].prepare(waiting, room)) })
	if results != nil {
		return results
	}
	memory := int64(0)
	for i, p := range parts {
		if !p.q.CountOnly {
			memory += pieceMemory(&all[i].req, p.q.Bytes)
		}
	}
	if memory > 0 { // counts must not queue behind large lists
		g, err := c.memory.Take(ctx, budget.Pieces, budget.Flow{}, fewBytes+min(memory, pieceCopies*2*int64(room)))
		if err != nil {
			failed(0, errNoMemory)
			return results
		}
		defer g.Done()
	}
	if failed(readParts(parts, room, c.waitsForDisk, func(i int) (*pb.RangeResponse, error) { return all[i].read(ctx, begun) })) {
		return results
	}
	for i, p := range parts {
		if p.resp != nil {
			encoded, err := proto.Marshal(p.resp)
			results, p.resp = append(results, &pontoonpb.MultiResult{Index: uint32(i), Reply: encoded, Error: wire.ErrorToProto(err)}), nil
		}
	}
	return results
}

// prepare derives the part from the call, and waits until the replica can read it.
func (sv *served) prepare(ctx context.Context, room int) (err error) {
	call, req, p := sv.call, &sv.req, &sv.part
	if err := proto.Unmarshal(call.Request, req); err != nil {
		return status.Errorf(codes.InvalidArgument, "malformed request in range call: %v", err)
	}
	if err := eval.CheckRange(req); err != nil {
		return err
	}
	p.at, p.span, p.q = ids.Revision(call.ReadRevision), ids.Span{Start: call.Start, End: call.End}, eval.PlanRange(req)
	if len(call.Start) == 0 {
		p.span = userSpan(req.Key, req.RangeEnd)
	}
	if p.q.SkipCount, p.q.Bytes = call.SkipCount, room; call.Bytes > 0 {
		p.q.Bytes, p.q.Partial = within(call.Bytes, sv.client.pieceBytes()), true
	}
	sv.id, sv.gen, sv.leader, sv.index = ids.RangeID(call.RangeId), ids.Generation(call.Generation), ids.NodeID(call.Leader), call.Index
	sv.serializable = req.Serializable && p.at == 0
	if err := sv.takeClaim(ctx, p.at); err != nil {
		return err
	}
	if call.Auth < sv.claim.Fence {
		return &ids.AuthOldError{Version: sv.claim.Fence}
	}
	if p.at > 0 {
		return sv.settle(ctx, p.span, p.at)
	}
	p.at, err = sv.readAt(ctx, p.span, req.Revision)
	return err
}

// probeSample is how much smaller than its limit the response to a failed probe is. The caller only measures the keys.
const probeSample = 16

func (sv *served) read(ctx context.Context, begun time.Time) (*pb.RangeResponse, error) {
	p := &sv.part
	got, err := sv.client.readPiece(ctx, begun, sv.id, p.span, p.at, p.q)
	if err != nil {
		return nil, err
	}
	resp := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: int64(sv.claim.Revision)}, Kvs: got.KVs, Count: got.Count}
	var unused []*mvccpb.KeyValue // whose values the caller does not need
	switch cutAnswer(resp, p.q.Bytes); {
	case resp.More && p.q.Partial:
		cutAnswer(resp, p.q.Bytes/probeSample)
	case sv.req.KeysOnly && len(sv.req.RangeEnd) == 0:
		unused = resp.Kvs // it was read for its lease; see part.request
	case sv.call.ReadRevision == 0 && !resp.More && sortsWithoutValues(p.q):
		// This is the whole request, so the caller's sort will have the same result.
		unused = slices.Clone(resp.Kvs)
		p.q.Top.Sort(unused, resp.Count)
		unused = unused[min(sv.req.Limit, int64(len(unused))):]
	}
	for _, kv := range unused {
		kv.Value = nil
	}
	return resp, nil
}

// readPiece reads about q.Bytes of a part, for one response. If the limit selects the last keys of the part, the
// response must begin with the first of them, so that key is found first by a read without values.
func (c *Client) readPiece(
	ctx context.Context, begun time.Time, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query,
) (eval.Part, error) {
	if err := ctx.Err(); err != nil {
		return eval.Part{}, err
	}
	if !q.Reverse || q.Limit <= fewKeys+1 || !q.WithValue || q.Bytes == 0 || q.Partial {
		return c.readReplica(ctx, begun, budget.Pieces, id, span, at, q)
	}
	bare := q
	bare.WithValue, bare.KeysOnly = false, true
	keys, err := c.readReplica(ctx, begun, budget.Pieces, id, span, at, bare)
	if err != nil || len(keys.KVs) == 0 {
		return keys, err
	}
	span.Start, q.Reverse, q.SkipCount = ids.UserKey(keys.KVs[0].Key), false, true
	part, err := c.readReplica(ctx, begun, budget.Pieces, id, span, at, q)
	part.Count = keys.Count
	return part, err
}

// readAnswerBytes bounds an answer to another node, which must fit into a message. Only a single larger key
// may exceed it.
var readAnswerBytes = threshold.New("router.readAnswerBytes", 8<<20, 400)

const (
	// pieceCopies is how many copies of a piece (one response to another node's read) are in memory: as keys, encoded,
	// and in the reply.
	pieceCopies = 3
	// pieces is how many responses of the largest size must fit into the memory budget at once.
	pieces = 8
	// A read for another node with a limit of at most fewKeys keys is assumed to take fewBytes of memory.
	fewKeys  = 10
	fewBytes = 64 << 10
)

// pieceBytes returns the size limit of one response to another node's read. It is smaller if this node has little
// memory for them.
func (c *Client) pieceBytes() int {
	return int(min(int64(readAnswerBytes.Get()), c.memory.Most(budget.Pieces)/pieces/pieceCopies))
}

// pieceMemory returns the memory to reserve for a response to r of at most the given size.
func pieceMemory(r *pb.RangeRequest, most int) int64 {
	if len(r.RangeEnd) == 0 || r.CountOnly || r.Limit > 0 && r.Limit <= fewKeys && eval.PlanRange(r).Limit > 0 {
		return fewBytes
	}
	return pieceCopies * int64(most)
}

// cutAnswer removes the last keys of an answer that is too large, and marks that there are more. The other
// node asks for them in its next round.
func cutAnswer(resp *pb.RangeResponse, most int) {
	size := 0
	for i, kv := range resp.Kvs {
		size += eval.KVSize(kv)
		if i > 0 && size > most {
			resp.Kvs, resp.More = resp.Kvs[:i:i], true
			return
		}
	}
}

// served is a read for another node. It waits for a claim that the local replica has applied.
type served struct {
	client       *Client
	id           ids.RangeID
	gen          ids.Generation
	serializable bool       // the claim may have any age
	leader       ids.NodeID // if not 0, the caller has chosen this node as a follower, and can turn to that leader instead
	index        uint64     // of the caller's own claim, or 0

	call  *pontoonpb.RangeCall
	req   pb.RangeRequest
	part  part
	claim rangegroup.Claim
	asked ids.NodeID // the node that made the claim
}

// takeClaim gets a claim of at least revision at. If at is 0, it gets a new claim, or for a serializable read
// any claim that is fresh enough.
func (sv *served) takeClaim(ctx context.Context, at ids.Revision) error {
	client := sv.client
	local, ok := client.ranges.LocalClaim(sv.id)
	if sv.serializable {
		local, ok = client.cachedClaim(sv.id, sv.part.span)
	}
	if ok && at > 0 && local.Revision >= at || sv.serializable && client.seen.fresh(local, ok) {
		sv.claim, sv.asked = local, client.self
		return nil
	}
	if at > 0 && sv.index > 0 {
		sv.claim = rangegroup.Claim{Revision: at, Index: sv.index, Fence: local.Fence}
		return client.ranges.WaitApplied(ctx, sv.id, sv.index)
	}
	sv.asked = cmp.Or(sv.leader, client.self)
	if st, found := client.ranges.Status(sv.id); found && st.Leader != 0 && (sv.serializable || at > 0) {
		sv.asked = st.Leader
	}
	wait := ctx
	if sv.serializable && ok {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, freshBudget)
		defer cancel()
	}
	t := client.confirms.add(confirmItem{sv.id, sv.gen}, sv.asked, sv.leader != 0)
	t.batch.Flush()
	claim, err := t.wait(wait)
	if err == nil {
		err = client.ranges.WaitApplied(wait, sv.id, claim.Index)
	}
	switch {
	case err == nil && claim.Revision >= at:
		sv.claim = claim
		return nil
	case err == nil:
		return &ids.UnavailableError{Range: sv.id, Reason: "the claim is older than the revision to read at"}
	case sv.serializable && ok && sv.leader == 0:
		sv.claim = local
		return nil
	}
	return sv.leaderError(err)
}

// leaderError converts a failed call to the leader into an error that the reading node retries. A transport error would
// reach it as a final one.
func (sv *served) leaderError(err error) error {
	if IsStatus(err) || IsContext(err) || ids.Retryable(err) {
		return err
	}
	return &ids.UnavailableError{Range: sv.id, Reason: "failed to reach the leader: " + err.Error()}
}

// settle waits until no transaction can change the span at or below a revision, and until the local replica
// has applied that.
func (sv *served) settle(ctx context.Context, span ids.Span, at ids.Revision) error {
	spans, _ := lockedBelow(&sv.claim, []ids.Span{span}, at)
	if len(spans) == 0 {
		return nil
	}
	index, err := sv.client.settle(ctx, sv.id, &sv.claim, sv.asked, spans, at).wait(ctx)
	if err != nil {
		return sv.leaderError(err)
	}
	return sv.client.ranges.WaitApplied(ctx, sv.id, index)
}

// readAt derives the revision to read at from the claim, and settles the span there. If that takes too long
// for a serializable read, it uses a revision below the locks.
func (sv *served) readAt(ctx context.Context, span ids.Span, named int64) (ids.Revision, error) {
	at, err := eval.ReadAt(named, sv.claim.Revision, sv.claim.Floor)
	if err != nil {
		return 0, err
	}
	wait := ctx
	if sv.serializable {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, freshBudget)
		defer cancel()
	}
	err = sv.settle(wait, span, at)
	if err == nil || !sv.serializable {
		return at, err
	}
	_, after := lockedBelow(&sv.claim, []ids.Span{span}, at)
	sv.claim.Revision = max(after, 1)
	if local, ok := sv.client.ranges.LocalClaim(sv.id); ok && local.Revision > after {
		sv.claim = local
	}
	return eval.ReadAt(named, sv.claim.Revision, sv.claim.Floor)
}
