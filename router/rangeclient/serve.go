package rangeclient

import (
	"cmp"
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
	if len(call.Counts) > 0 {
		return c.serveCounts(ctx, call)
	}
	var req pb.RangeRequest
	if err := proto.Unmarshal(call.Request, &req); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "malformed request in range call: %v", err)
	}
	if err := eval.CheckRange(&req); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, min(c.timeout, cmp.Or(time.Duration(call.TimeoutMs)*time.Millisecond, c.timeout)))
	defer cancel()
	id, at := ids.RangeID(call.RangeId), ids.Revision(call.ReadRevision)
	span := userSpan(req.Key, req.RangeEnd)
	if len(call.Start) > 0 {
		span = ids.Span{Start: call.Start, End: call.End}
	}
	sv := served{client: c, id: id, gen: ids.Generation(call.Generation), leader: ids.NodeID(call.Leader), index: call.Index}
	sv.serializable = req.Serializable && at == 0
	if err := sv.takeClaim(ctx, at); err != nil {
		return nil, err
	}
	if call.Auth < sv.claim.Fence {
		return nil, &ids.AuthOldError{Version: sv.claim.Fence}
	}
	if at == 0 {
		var err error
		if at, err = sv.readAt(ctx, span, req.Revision); err != nil {
			return nil, err
		}
	} else if err := sv.settle(ctx, span, at); err != nil {
		return nil, err
	}
	q := eval.PlanRange(&req)
	q.SkipCount = call.SkipCount
	if !call.Top {
		q.Top.Keep = 0
	}
	most := c.pieceBytes()
	if call.Bytes > 0 {
		most, q.Partial = int(min(call.Bytes, uint64(most))), true
	}
	if call.Pieces {
		q.Bytes = most // cutAnswer then removes the last key
	}
	g, err := c.memory.Take(ctx, budget.Pieces, budget.Flow{}, pieceMemory(&req, most))
	if err != nil {
		return nil, &ids.UnavailableError{Range: id, Reason: "other nodes read too much here"}
	}
	defer g.Done()
	part, err := c.readPiece(ctx, id, span, at, q)
	if err != nil {
		return nil, err
	}
	if req.KeysOnly && len(req.RangeEnd) == 0 {
		// A keys-only read of one key that sorts by value asks for the key's lease (see roTxn.askOther). The value was
		// read along with it, but need not be sent.
		for _, kv := range part.KVs {
			kv.Value = nil
		}
	}
	resp := &pb.RangeResponse{
		Header: &pb.ResponseHeader{Revision: int64(sv.claim.Revision)}, Kvs: part.KVs, Count: part.Count,
	}
	if call.Pieces {
		cutAnswer(resp, most)
	}
	return resp, nil
}

// readPiece reads about q.Bytes of a part, for one response. If the limit selects the last keys of the part, the
// response must begin with the first of them, so that key is found first by a read without values.
func (c *Client) readPiece(
	ctx context.Context, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query,
) (eval.Part, error) {
	begun := time.Now()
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
var readAnswerBytes = threshold.New("rangeclient.readAnswerBytes", 8<<20, 400)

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
// node gets them with readRest.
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

	claim rangegroup.Claim
	asked ids.NodeID // the node that made the claim
}

// takeClaim gets a claim of at least revision at. If at is 0, it gets a new claim, or for a serializable read
// any claim that is fresh enough.
func (sv *served) takeClaim(ctx context.Context, at ids.Revision) error {
	client := sv.client
	local, ok := client.ranges.LocalClaim(sv.id)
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
