package clienttest

import (
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// receive does what the handlers of packages rangegroup and txn do.
func (n *Node) receive(
	from ids.NodeID, kind router.CallKind, payload []byte, reply func([]byte, error),
) {
	switch kind {
	case router.CallConfirm:
		n.receiveConfirm(payload, reply)
	case router.CallRange:
		n.receiveRange(from, payload, reply)
	case router.CallSteps:
		n.steps.Handle(from, payload, reply)
	case router.CallGets:
		n.Client.HandleGets(from, payload, reply)
	case router.CallTxn:
		// Transactions that are coordinated here are active.
		var call pontoonpb.TxnNodeCall
		n.decode(payload, &call)
		r := &pontoonpb.TxnNodeReply{}
		for _, a := range call.Asked {
			r.Active = append(r.Active, ids.NodeID(a.Node) == n.ID)
		}
		reply(proto.Marshal(r))
	case router.CallForward:
		if handle := n.Handlers[kind]; handle != nil {
			handle(from, payload, reply)
			return
		}
		reply(nil, status.Error(codes.ResourceExhausted, "this node does not coordinate for others"))
	default:
		n.Handlers[kind](from, payload, reply)
	}
}

func (n *Node) decode(payload []byte, m proto.Message) {
	if err := proto.Unmarshal(payload, m); err != nil {
		n.c.t.Error(err)
	}
}

func (n *Node) receiveConfirm(payload []byte, reply func([]byte, error)) {
	var call pontoonpb.ConfirmCall
	n.decode(payload, &call)
	var mu sync.Mutex
	r := &pontoonpb.ConfirmReply{Results: make([]*pontoonpb.ConfirmResult, len(call.Items))}
	left := len(call.Items)
	for i, it := range call.Items {
		n.Confirm(ids.RangeID(it.RangeId), ids.Generation(it.Generation),
			func(c rangegroup.Claim, err error) {
				mu.Lock()
				defer mu.Unlock()
				r.Results[i] = &pontoonpb.ConfirmResult{
					Revision: int64(c.Revision), Index: c.Index, Generation: uint64(c.Generation),
					Floor: int64(c.Floor), AuthFence: c.Fence, Error: wire.ErrorToProto(err),
				}
				for _, l := range c.Locked {
					r.Results[i].Locked = append(r.Results[i].Locked, &pontoonpb.LockedSpan{
						Start: l.Span.Start, End: l.Span.End, Floor: int64(l.CommitAfter),
					})
				}
				if left--; left == 0 {
					reply(proto.Marshal(r))
				}
			})
	}
}

func (n *Node) receiveRange(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	answer := func(resp proto.Message, err error) {
		if err != nil {
			reply(nil, err)
			return
		}
		body, err := proto.Marshal(resp)
		if err != nil {
			n.c.t.Error(err)
		}
		reply(proto.Marshal(&pontoonpb.RangeReply{Response: body}))
	}
	var call pontoonpb.RangeCall
	n.decode(payload, &call)
	if call.Kind == pontoonpb.RangeCall_RANGE {
		n.Client.ServeRead(&call, func(r *pb.RangeResponse, err error) { answer(r, err) })
		return
	}
	op := request.Of(call.Kind).New()
	n.decode(call.Request, op)
	n.Submit(rangegroup.Request{
		Range: ids.RangeID(call.RangeId), Generation: ids.Generation(call.Generation), Op: op, Auth: call.Auth,
	}, answer)
}
