package router

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/kvwire"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// These are the field numbers of pontoonpb.RangeCall and RangeReply that the code below writes by hand. So a
// request is marshalled straight into the call, and a response is unmarshalled straight out of the reply,
// without a copy. multiraft/transport/grpcnet/frame.go says what the codecs save.
const (
	callRange      protowire.Number = 1
	callGeneration protowire.Number = 2
	callKind       protowire.Number = 3
	callRequest    protowire.Number = 4
	callRevision   protowire.Number = 5
	callStart      protowire.Number = 6
	callEnd        protowire.Number = 7
	callSkipCount  protowire.Number = 8
	callAuth       protowire.Number = 10
	callBytes      protowire.Number = 11
	callTrace      protowire.Number = 12
	callTimeout    protowire.Number = 14
	callLeader     protowire.Number = 17
	callIndex      protowire.Number = 18
	callParts      protowire.Number = 19
	callRoom       protowire.Number = 20
	replyResponse  protowire.Number = 1
)

// callPart selects the part of a read that a call asks for. Without at, span and skipCount, it is a whole
// read.
type callPart struct {
	auth      uint64 // the version of users and roles by which the request was permitted
	at        ids.Revision
	span      ids.Span
	skipCount bool
	bytes     int      // see readLimit
	timeoutMs uint64   // how much longer the client waits; 0: unknown
	trace     []byte   // nil: the request is not traced
	leader    uint64   // see leaderFor
	index     uint64   // see indexFor
	room      int      // see readParts
	parts     [][]byte // encoded calls
	pins      leaseowner.Pins
}

// encodeCall marshals a pontoonpb.RangeCall.
func encodeCall(
	d *ids.Descriptor, kind pontoonpb.RangeCall_Kind, op proto.Message, part callPart,
) ([]byte, error) {
	size := proto.Size(op)
	b := make([]byte, 0, size+60+len(part.span.Start)+len(part.span.End))
	uint := func(n protowire.Number, v uint64) {
		b = protowire.AppendVarint(protowire.AppendTag(b, n, protowire.VarintType), v)
	}
	if len(part.trace) > 0 {
		b = protowire.AppendBytes(protowire.AppendTag(b, callTrace, protowire.BytesType), part.trace)
	}
	uint(callRange, uint64(d.ID))
	uint(callGeneration, uint64(d.Generation))
	uint(callKind, uint64(kind))
	if part.at != 0 {
		uint(callRevision, uint64(part.at))
	}
	if len(part.span.Start) > 0 {
		b = protowire.AppendBytes(protowire.AppendTag(b, callStart, protowire.BytesType), part.span.Start)
		b = protowire.AppendBytes(protowire.AppendTag(b, callEnd, protowire.BytesType), part.span.End)
	}
	if part.skipCount {
		uint(callSkipCount, 1)
	}
	if part.bytes > 0 {
		uint(callBytes, uint64(part.bytes))
	}
	if part.auth != 0 {
		uint(callAuth, part.auth)
	}
	if part.leader != 0 {
		uint(callLeader, part.leader)
	}
	if part.index != 0 {
		uint(callIndex, part.index)
	}
	if part.room != 0 {
		uint(callRoom, uint64(part.room))
	}
	for _, p := range part.parts {
		b = protowire.AppendBytes(protowire.AppendTag(b, callParts, protowire.BytesType), p)
	}
	if part.timeoutMs != 0 {
		uint(callTimeout, part.timeoutMs)
	}
	b = protowire.AppendTag(b, callRequest, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(size))
	b, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(b, op)
	if err == nil && len(part.pins) > 0 { // concatenated messages are merged
		b, err = proto.MarshalOptions{}.MarshalAppend(b, &pontoonpb.RangeCall{LeasePins: part.pins})
	}
	if err != nil {
		return nil, fmt.Errorf("failed to marshal a request: %w", err)
	}
	return b, nil
}

// decodeReply unmarshals the response in a pontoonpb.RangeReply.
func decodeReply(payload []byte, resp proto.Message) error {
	body, err := replyBody(payload)
	if err != nil {
		return err
	}
	return proto.Unmarshal(body, resp)
}

// sharedReplyBytes is the size from which the keys of a list share the memory of their reply. A small reply could keep
// a much larger frame of the transport alive.
const sharedReplyBytes = 128 << 10

// decodeRead is decodeReply for the reply to a read. A sorted read copies its keys, because it may keep only a few of each reply.
func decodeRead(payload []byte, req *pb.RangeRequest, resp proto.Message) error {
	list, ok := resp.(*pb.RangeResponse)
	if !ok || len(payload) < sharedReplyBytes || req.SortTarget != pb.RangeRequest_KEY {
		return decodeReply(payload, resp)
	}
	body, err := replyBody(payload)
	if err != nil {
		return err
	}
	return kvwire.Decode(body, list)
}

// replyBody returns the encoded response in a pontoonpb.RangeReply.
func replyBody(payload []byte) ([]byte, error) {
	for len(payload) > 0 {
		num, typ, n := protowire.ConsumeTag(payload)
		if n >= 0 {
			payload = payload[n:]
			n = protowire.ConsumeFieldValue(num, typ, payload)
		}
		if n < 0 {
			return nil, fmt.Errorf("malformed range reply: %w", protowire.ParseError(n))
		}
		if num == replyResponse && typ == protowire.BytesType {
			body, _ := protowire.ConsumeBytes(payload)
			return body, nil
		}
		payload = payload[n:]
	}
	return nil, nil // an empty response has no bytes
}
