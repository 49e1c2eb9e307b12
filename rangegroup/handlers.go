package rangegroup

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/kvwire"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// HandleRange serves transport.MethodRange. Reads go to read, the handler of package router: they come
// from nodes without a replica of their own. All other requests are served here.
func (h *Host) HandleRange(
	read func(*pontoonpb.RangeCall, func(*pb.RangeResponse, error)),
) func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	return func(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
		var call pontoonpb.RangeCall
		if err := proto.Unmarshal(payload, &call); err != nil {
			reply(nil, malformed("range call", err))
			return
		}
		kind := request.Of(call.Kind)
		switch {
		case call.Kind == pontoonpb.RangeCall_AWAIT_FROZEN:
			h.handleAwaitFrozen(&call, reply)
			return
		case call.Kind == pontoonpb.RangeCall_RANGE:
			read(&call, func(r *pb.RangeResponse, err error) { replyMessage(r, err, reply) })
			return
		case kind == nil:
			reply(nil, status.Errorf(codes.Unimplemented, "range call of unknown kind %d", call.Kind))
			return
		}
		op := kind.New()
		if err := proto.Unmarshal(call.Request, op); err != nil {
			reply(nil, malformed("request in range call", err))
			return
		}
		h.Submit(Request{
			Range: ids.RangeID(call.RangeId), Generation: ids.Generation(
				call.Generation,
			), Op: op, Remote: true, Auth: call.Auth, timeout: time.Duration(call.TimeoutMs) * time.Millisecond,
			Context: leaseowner.WithPins(context.Background(), call.LeasePins),
		}, func(resp proto.Message, err error) { replyMessage(resp, err, reply) })
	}
}

func malformed(what string, err error) error {
	return status.Errorf(codes.InvalidArgument, "malformed %s: %v", what, err)
}

func replyMessage(resp proto.Message, err error, reply func([]byte, error)) {
	if err != nil {
		reply(nil, err)
		return
	}
	out, err := encodeReply(resp)
	if err != nil {
		reply(nil, status.Errorf(codes.Internal, "failed to marshal a response: %v", err))
		return
	}
	reply(out, nil)
}

// encodeReply encodes a pontoonpb.RangeReply by hand, to save a copy.
func encodeReply(resp proto.Message) ([]byte, error) {
	const responseField = 1
	if list, ok := resp.(*pb.RangeResponse); ok && len(list.Kvs) > 1 {
		pieces, err := kvwire.Encode(responseField, list)
		if len(pieces) == 1 {
			return pieces[0], err
		}
		return bytes.Join(pieces, nil), err // unlike make, it does not clear the memory first
	}
	size := proto.Size(resp)
	out := protowire.AppendTag(make([]byte, 0, size+16), responseField, protowire.BytesType)
	return proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(protowire.AppendVarint(out, uint64(size)), resp)
}

// HandleConfirm serves transport.MethodConfirm: fresh claims for many ranges at once.
func (h *Host) HandleConfirm(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	var call pontoonpb.ConfirmCall
	if err := proto.Unmarshal(payload, &call); err != nil {
		reply(nil, malformed("confirm call", err))
		return
	}
	if len(call.Items) == 0 {
		reply(nil, nil)
		return
	}
	g := &confirmGather{results: make([]*pontoonpb.ConfirmResult, len(call.Items)), left: len(call.Items), reply: reply}
	h.ConfirmAll(&call, g.done)
}

// confirmLockedMax bounds the bytes of the locks that the claims of one answer list. The answer has to fit
// into a message.
const confirmLockedMax = 12 << 20

// confirmGather collects the claims of one call.
type confirmGather struct {
	mu          sync.Mutex
	results     []*pontoonpb.ConfirmResult // guarded by mu, each written once
	left        int                        // guarded by mu: results still missing
	locked      int                        // guarded by mu: bytes of the locks that the claims list
	authorities []*vouch.Authority         // guarded by mu: the sequencer terms for which the caller must prove claims
	reply       func([]byte, error)
}

func (g *confirmGather) done(i int, c Claim, err error) {
	r := &pontoonpb.ConfirmResult{
		Revision: int64(c.Revision), Index: c.Index, Generation: uint64(c.Generation), Floor: int64(c.Floor),
		AuthFence: c.Fence, CommittedTerm: c.CommittedTerm,
	}
	locked := 0
	for _, s := range c.Locked {
		r.Locked = append(r.Locked, &pontoonpb.LockedSpan{
			Start: s.Span.Start, End: s.Span.End, Floor: int64(s.CommitAfter), Deleting: s.Deleting,
		})
		locked += len(s.Span.Start) + len(s.Span.End) + 32
	}
	g.mu.Lock()
	if err == nil && locked > 0 && g.locked+locked > confirmLockedMax {
		// Only this range fails. The claims of the other ranges stay valid.
		err = &ids.UnavailableError{Reason: "too many long keys are locked to fit in one response"}
	}
	if err != nil {
		r = &pontoonpb.ConfirmResult{Error: wire.ErrorToProto(err)}
	} else {
		g.locked += locked
		r.Unproven = g.numberLocked(c.Unproven)
	}
	g.results[i] = r
	g.left--
	last := g.left == 0
	g.mu.Unlock()
	if last {
		m := &pontoonpb.ConfirmReply{Results: g.results}
		for _, a := range g.authorities {
			m.Authorities = append(m.Authorities, a.ToProto())
		}
		g.reply(proto.Marshal(m))
	}
}

// numberLocked returns the value of ConfirmResult.Unproven for a claim's authority.
func (g *confirmGather) numberLocked(a *vouch.Authority) uint32 {
	if a == nil {
		return 0
	}
	if !slices.ContainsFunc(g.authorities, a.Equal) {
		g.authorities = append(g.authorities, a)
	}
	return uint32(1 + slices.IndexFunc(g.authorities, a.Equal))
}

// ConfirmUnproven is Confirm without the wait for the sequencer's proof. See Claim.Unproven.
func (h *Host) ConfirmUnproven(id ids.RangeID, gen ids.Generation, done func(Claim, error)) {
	h.confirm(id, &pipeline.Confirmation{Generation: gen, Unproven: true, Done: done})
}

// ConfirmWait is Confirm for callers that wait.
func (h *Host) ConfirmWait(ctx context.Context, id ids.RangeID, gen ids.Generation) (Claim, error) {
	type result struct {
		c   Claim
		err error
	}
	ch := make(chan result, 1)
	h.Confirm(id, gen, func(c Claim, err error) { ch <- result{c, err} })
	select {
	case r := <-ch:
		return r.c, r.err
	case <-ctx.Done():
		return Claim{}, ctx.Err()
	}
}
