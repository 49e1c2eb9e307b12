// Package kvwire encodes and decodes the responses to lists without copying their values. With generated code, each
// node that a list passes through allocates, clears and fills two more buffers of its size.
package kvwire

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/protoscan"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// The fields of RangeResponse.
const (
	fieldHeader protowire.Number = 1 + iota
	fieldKvs
	fieldMore
	fieldCount
)

// The fields of KeyValue.
const (
	fieldKey protowire.Number = 1 + iota
	fieldCreate
	fieldMod
	fieldVersion
	fieldValue
	fieldLease
)

// sharedBytes is the size from which sharing a value costs less than copying it.
const sharedBytes = 1 << 10

// Encode returns the encoding of a message whose only field is resp, in non-empty pieces. Large values are pieces
// themselves, so they must not change while the result is in use. Unknown fields of resp and its keys are left out.
func Encode(field protowire.Number, resp *pb.RangeResponse) (pieces [][]byte, err error) {
	var header []byte
	if resp.Header != nil {
		if header, err = proto.Marshal(&pb.RangeResponse{Header: resp.Header}); err != nil {
			return nil, err
		}
	}
	more := int64(protowire.EncodeBool(resp.More))
	size, shared, values := len(header)+sizeInt(more)+sizeInt(resp.Count), 0, 0
	for _, kv := range resp.Kvs {
		if size += 1 + protowire.SizeBytes(sizeKV(kv)); len(kv.Value) >= sharedBytes {
			shared, values = shared+len(kv.Value), values+1
		}
	}
	pieces = make([][]byte, 0, 2*values+1)
	b := make([]byte, 0, protowire.SizeTag(field)+protowire.SizeBytes(size)-shared)
	b = append(appendLength(b, field, size), header...)
	for _, kv := range resp.Kvs {
		b = appendBytes(appendLength(b, fieldKvs, sizeKV(kv)), fieldKey, kv.Key)
		b = appendInt(appendInt(appendInt(b, fieldCreate, kv.CreateRevision), fieldMod, kv.ModRevision), fieldVersion, kv.Version)
		if len(kv.Value) < sharedBytes {
			b = appendBytes(b, fieldValue, kv.Value)
		} else {
			b = appendLength(b, fieldValue, len(kv.Value))
			pieces, b = append(pieces, b[:len(b):len(b)], kv.Value), b[len(b):]
		}
		b = appendInt(b, fieldLease, kv.Lease)
	}
	if b = appendInt(appendInt(b, fieldMore, more), fieldCount, resp.Count); len(b) > 0 {
		pieces = append(pieces, b)
	}
	return pieces, nil
}

func sizeKV(kv *mvccpb.KeyValue) int {
	return sizeBytes(kv.Key) + sizeInt(kv.CreateRevision) + sizeInt(kv.ModRevision) + sizeInt(kv.Version) +
		sizeBytes(kv.Value) + sizeInt(kv.Lease)
}

// The tags of both messages have one byte. Zero values are left out, as proto3 does.

func sizeInt(v int64) int {
	if v == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(uint64(v))
}

func sizeBytes(v []byte) int {
	if len(v) == 0 {
		return 0
	}
	return 1 + protowire.SizeBytes(len(v))
}

func appendInt(b []byte, field protowire.Number, v int64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), uint64(v))
}

func appendBytes(b []byte, field protowire.Number, v []byte) []byte {
	if len(v) == 0 {
		return b
	}
	return append(appendLength(b, field, len(v)), v...)
}

func appendLength(b []byte, field protowire.Number, n int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.BytesType), uint64(n))
}

var errMalformed = errors.New("malformed range response")

// Decode decodes a RangeResponse into an empty one, and skips unknown fields. Its keys and values share the memory of
// b, so any of them keeps all of b alive.
func Decode(b []byte, resp *pb.RangeResponse) error {
	n := 0
	protoscan.Fields(b, func(field protowire.Number, _ uint64, _ []byte) { // decode reports a malformed message
		if field == fieldKvs {
			n++
		}
	})
	resp.Kvs = make([]*mvccpb.KeyValue, 0, n)
	return decode(b, resp, make([]mvccpb.KeyValue, n))
}

// DecodeGet is Decode for the response to a read of one key. It makes a single allocation. The response always has a
// header.
func DecodeGet(b []byte) (*pb.RangeResponse, error) {
	all := &struct {
		resp   pb.RangeResponse
		header pb.ResponseHeader
		kvs    [1]mvccpb.KeyValue
		list   [1]*mvccpb.KeyValue
	}{}
	all.resp.Header = &all.header
	all.resp.Kvs = all.list[:0]
	if err := decode(b, &all.resp, all.kvs[:]); err != nil {
		return nil, err
	}
	return &all.resp, nil
}

// decode decodes a response whose keys fit into kvs.
func decode(b []byte, resp *pb.RangeResponse, kvs []mvccpb.KeyValue) (err error) {
	valid := protoscan.Fields(b, func(field protowire.Number, v uint64, b []byte) {
		switch {
		case err != nil:
		case field == fieldHeader:
			if resp.Header == nil {
				resp.Header = &pb.ResponseHeader{}
			}
			err = proto.Unmarshal(b, resp.Header)
		case field == fieldKvs && len(resp.Kvs) == len(kvs):
			err = errMalformed
		case field == fieldKvs:
			kv := &kvs[len(resp.Kvs)]
			resp.Kvs = append(resp.Kvs, kv)
			err = decodeKV(b, kv)
		case field == fieldMore:
			resp.More = v != 0
		case field == fieldCount:
			resp.Count = int64(v)
		}
	})
	if !valid {
		return errMalformed
	}
	return err
}

func decodeKV(b []byte, kv *mvccpb.KeyValue) error {
	valid := protoscan.Fields(b, func(field protowire.Number, v uint64, b []byte) {
		b = b[:len(b):len(b)] // an append must not overwrite the next field
		switch field {
		case fieldKey:
			kv.Key = b
		case fieldCreate:
			kv.CreateRevision = int64(v)
		case fieldMod:
			kv.ModRevision = int64(v)
		case fieldVersion:
			kv.Version = int64(v)
		case fieldValue:
			kv.Value = b
		case fieldLease:
			kv.Lease = int64(v)
		}
	})
	if !valid {
		return errMalformed
	}
	return nil
}
