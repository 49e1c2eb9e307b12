package mesh

import (
	"context"
	"errors"
	"strings"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// handleRelayed serves both legs of a relayed message.
func (m *Mesh) handleRelayed(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	msg := &pontoonpb.Relayed{}
	switch err := proto.Unmarshal(payload, msg); {
	case err != nil:
		reply(failure(pontoonpb.RelayedReply_NOT_SENT, err))
	case ids.NodeID(msg.To) == m.cfg.Self:
		m.deliver(msg, reply)
	case ids.NodeID(msg.From) != from:
		reply(failure(pontoonpb.RelayedReply_NOT_SENT, errors.New("the message was already relayed once")))
	default:
		m.forward(msg, payload, reply)
	}
}

// forward sends the second leg. It needs no deadline: the destination replies to every call, and the
// transport limits the calls in flight and fails them when the link breaks.
func (m *Mesh) forward(msg *pontoonpb.Relayed, payload []byte, reply func([]byte, error)) {
	m.Direct.Go(context.Background(), ids.NodeID(msg.To), relayMethod(msg), payload, func(b []byte, err error) {
		switch {
		case err == nil:
			reply(b, nil)
		case errors.Is(err, transport.ErrNotSent):
			reply(failure(pontoonpb.RelayedReply_NOT_SENT, err))
		case status.Code(err) == codes.ResourceExhausted: // the reply is too large, on any route
			reply(nil, err)
		default:
			reply(failure(pontoonpb.RelayedReply_LOST, err))
		}
	})
}

// deliver hands a message to this node's handlers.
func (m *Mesh) deliver(msg *pontoonpb.Relayed, reply func([]byte, error)) {
	from, method := ids.NodeID(msg.From), transport.Method(msg.Method)
	err := m.checkPeer(from, msg.DiskId, msg.Incarnation)
	if err == nil && msg.ToDiskId != m.cfg.DiskID && method != transport.MethodPing {
		err = errors.New("the destination has a different disk than expected")
	}
	if err != nil {
		reply(failure(pontoonpb.RelayedReply_NOT_SENT, err))
		return
	}
	m.meet(from, msg.Incarnation)
	respond := func(payload []byte, err error) {
		if err != nil {
			payload = nil
		}
		b, err := proto.Marshal(&pontoonpb.RelayedReply{
			Outcome: pontoonpb.RelayedReply_DELIVERED, Payload: payload, Error: wire.ErrorToProto(err),
			DiskId: m.cfg.DiskID, Incarnation: m.cfg.Incarnation,
		})
		if err != nil {
			b, err = failure(pontoonpb.RelayedReply_LOST, err)
		}
		reply(b, err)
	}
	switch h := m.handlers[method]; {
	case len(msg.Raft) > 0:
		m.raftHandler(from, msg.Raft)
		respond(nil, nil)
	case h != nil:
		h(from, msg.Payload, respond)
	default:
		respond(nil, status.Errorf(codes.Unimplemented, "this node has no method %d", method))
	}
}

// failure returns the reply to a message that did not get a response from its destination.
func failure(outcome pontoonpb.RelayedReply_Outcome, cause error) ([]byte, error) {
	text := errors.New(strings.ToValidUTF8(cause.Error(), "?"))
	return proto.Marshal(&pontoonpb.RelayedReply{Outcome: outcome, Error: wire.ErrorToProto(text)})
}
