package router

import (
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// This file decodes pontoonpb.GetsCall, and encodes and decodes pontoonpb.GetsReply, by hand. The generated code
// allocates a message for each get, and copies its request and its response. getscodec_test.go checks that both agree.

const (
	getsCallItems  protowire.Number = 1
	getsCallLeader protowire.Number = 2

	getItemRange      protowire.Number = 1
	getItemGeneration protowire.Number = 2
	getItemAuth       protowire.Number = 3
	getItemRequest    protowire.Number = 4
	getItemDuplicates protowire.Number = 5

	getsReplyResults protowire.Number = 1
	getsReplyPacing  protowire.Number = 2

	getResultResponse protowire.Number = 1
	getResultError    protowire.Number = 2
	getResultWait     protowire.Number = 3
)

var errInvalidEncoding = errors.New("invalid protobuf encoding")

// decodeGetsCall returns the gets of a call, and the leader that it names, if any.
func decodeGetsCall(payload []byte) (gets []*Get, leader ids.NodeID, err error) {
	items := 0
	valid := protoscan.Fields(payload, func(field protowire.Number, n uint64, _ []byte) {
		switch field {
		case getsCallItems:
			items++
		case getsCallLeader:
			leader = ids.NodeID(n)
		}
	})
	if !valid {
		return nil, 0, errInvalidEncoding
	}
	if items == 0 {
		return nil, 0, errors.New("expected at least one get")
	}
	gets = make([]*Get, 0, items)
	all := make([]struct {
		get Get
		req pb.RangeRequest
	}, items)
	protoscan.Fields(payload, func(field protowire.Number, _ uint64, item []byte) {
		if field != getsCallItems || err != nil {
			return
		}
		next := &all[len(gets)]
		gets = append(gets, &next.get)
		err = decodeGetItem(item, &next.get, &next.req)
	})
	return gets, leader, err
}

func decodeGetItem(item []byte, g *Get, req *pb.RangeRequest) error {
	var request []byte
	valid := protoscan.Fields(item, func(field protowire.Number, n uint64, b []byte) {
		switch field {
		case getItemRange:
			g.of.id = ids.RangeID(n)
		case getItemGeneration:
			g.of.gen = ids.Generation(n)
		case getItemAuth:
			g.auth = n
		case getItemRequest:
			request = b
		case getItemDuplicates:
			g.duplicates = int(min(n, batchGetsMax))
		}
	})
	if !valid {
		return errInvalidEncoding
	}
	if err := proto.Unmarshal(request, req); err != nil {
		return err
	}
	if !isGet(req) || eval.CheckRange(req) != nil {
		return errors.New("expected linearizable reads of one key")
	}
	g.req = req
	g.span = userSpan(req.Key, nil)
	return nil
}

// servedResult is a pontoonpb.GetResult before it is encoded.
type servedResult struct {
	field   protowire.Number // getResultResponse or getResultError
	message proto.Message
	size    int // of the encoded message
	wait    time.Duration
}

// resultOf returns the result with a response or an error. The message must not change afterwards.
func resultOf(field protowire.Number, message proto.Message, wait time.Duration) servedResult {
	return servedResult{field: field, message: message, size: proto.Size(message), wait: wait}
}

func (r *servedResult) encodedSize() int {
	return protowire.SizeTag(r.field) + protowire.SizeBytes(r.size) + sizeMicroseconds(getResultWait, r.wait)
}

func encodeGetsReply(results []servedResult, pacing time.Duration) (b []byte, err error) {
	size := sizeMicroseconds(getsReplyPacing, pacing)
	for i := range results {
		size += protowire.SizeTag(getsReplyResults) + protowire.SizeBytes(results[i].encodedSize())
	}
	b = make([]byte, 0, size)
	for i := range results {
		r := &results[i]
		b = protowire.AppendTag(b, getsReplyResults, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(r.encodedSize()))
		b = protowire.AppendTag(b, r.field, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(r.size))
		b, err = proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(b, r.message)
		if err != nil {
			return nil, err
		}
		b = appendMicroseconds(b, getResultWait, r.wait)
	}
	return appendMicroseconds(b, getsReplyPacing, pacing), nil
}

func sizeMicroseconds(field protowire.Number, d time.Duration) int {
	if d < time.Microsecond {
		return 0
	}
	return protowire.SizeTag(field) + protowire.SizeVarint(uint64(d.Microseconds()))
}

func appendMicroseconds(b []byte, field protowire.Number, d time.Duration) []byte {
	if d < time.Microsecond {
		return b
	}
	b = protowire.AppendTag(b, field, protowire.VarintType)
	return protowire.AppendVarint(b, uint64(d.Microseconds()))
}

// getsReply is a decoded pontoonpb.GetsReply.
type getsReply struct {
	results []getResult
	pacing  time.Duration
}

type getResult struct {
	response []byte // shares the memory of the reply
	err      error  // why the other node has declined the get
	wait     time.Duration
}

// decodeGetsReply decodes the reply to a call with the given number of items.
func decodeGetsReply(payload []byte, items int) (getsReply, error) {
	reply := getsReply{results: make([]getResult, 0, items)}
	var err error
	valid := protoscan.Fields(payload, func(field protowire.Number, n uint64, b []byte) {
		switch {
		case field == getsReplyPacing:
			reply.pacing = time.Duration(n) * time.Microsecond
		case field == getsReplyResults && err == nil:
			var result getResult
			result, err = decodeGetResult(b)
			reply.results = append(reply.results, result)
		}
	})
	switch {
	case !valid:
		err = errInvalidEncoding
	case err == nil && len(reply.results) != items:
		err = fmt.Errorf("%d results for %d gets", len(reply.results), items)
	}
	if err != nil {
		return getsReply{}, fmt.Errorf("malformed gets reply: %w", err)
	}
	return reply, nil
}

func decodeGetResult(encoded []byte) (result getResult, err error) {
	valid := protoscan.Fields(encoded, func(field protowire.Number, n uint64, b []byte) {
		switch field {
		case getResultResponse:
			result.response = b
		case getResultError:
			var reason pontoonpb.Error
			err = proto.Unmarshal(b, &reason)
			result.err = wire.ErrorFromProto(&reason)
		case getResultWait:
			result.wait = time.Duration(n) * time.Microsecond
		}
	})
	if !valid {
		return result, errInvalidEncoding
	}
	return result, err
}
