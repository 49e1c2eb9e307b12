package kvwire

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// fieldEvents is the last field of WatchResponse.
const fieldEvents protowire.Number = 11

// The fields of Event.
const (
	fieldType protowire.Number = 1 + iota
	fieldKv
	fieldPrevKv
)

// Shares reports whether an encoding refers to a value instead of copying it.
func Shares(value []byte) bool { return len(value) >= sharedBytes }

// EncodeWatch is Encode for a watch response, so that all clients that are sent a value share its memory. The result is
// empty if the response is.
func EncodeWatch(resp *pb.WatchResponse) (pieces [][]byte, err error) {
	head := &pb.WatchResponse{
		Header: resp.Header, WatchId: resp.WatchId, Created: resp.Created, Canceled: resp.Canceled,
		CompactRevision: resp.CompactRevision, CancelReason: resp.CancelReason, Fragment: resp.Fragment,
	}
	copied := proto.Size(head)
	for _, ev := range resp.Events {
		copied += 1 + protowire.SizeBytes(sizeEvent(ev)) - sharedSize(ev.Kv) - sharedSize(ev.PrevKv)
	}
	var e pieceEncoder
	e.open, err = proto.MarshalOptions{}.MarshalAppend(make([]byte, 0, copied), head)
	if err != nil {
		return nil, err
	}
	for _, ev := range resp.Events {
		e.open = appendLength(e.open, fieldEvents, sizeEvent(ev))
		e.open = appendInt(e.open, fieldType, int64(ev.Type))
		e.keyValue(fieldKv, ev.Kv)
		e.keyValue(fieldPrevKv, ev.PrevKv)
	}
	if len(e.open) > 0 {
		e.pieces = append(e.pieces, e.open)
	}
	return e.pieces, nil
}

func sizeEvent(ev *mvccpb.Event) int {
	size := sizeInt(int64(ev.Type))
	for _, kv := range [...]*mvccpb.KeyValue{ev.Kv, ev.PrevKv} {
		if kv != nil {
			size += 1 + protowire.SizeBytes(sizeKV(kv))
		}
	}
	return size
}

func sharedSize(kv *mvccpb.KeyValue) int {
	if !Shares(kv.GetValue()) {
		return 0
	}
	return len(kv.Value)
}

// pieceEncoder builds an encoding from copied bytes and shared values.
type pieceEncoder struct {
	pieces [][]byte
	open   []byte // the piece that is being appended to
}

// keyValue appends a field with kv, unless that is nil.
func (e *pieceEncoder) keyValue(field protowire.Number, kv *mvccpb.KeyValue) {
	if kv == nil {
		return
	}
	b := appendLength(e.open, field, sizeKV(kv))
	b = appendBytes(b, fieldKey, kv.Key)
	b = appendInt(b, fieldCreate, kv.CreateRevision)
	b = appendInt(b, fieldMod, kv.ModRevision)
	b = appendInt(b, fieldVersion, kv.Version)
	if Shares(kv.Value) {
		b = appendLength(b, fieldValue, len(kv.Value))
		e.pieces = append(e.pieces, b[:len(b):len(b)], kv.Value)
		b = b[len(b):]
	} else {
		b = appendBytes(b, fieldValue, kv.Value)
	}
	e.open = appendInt(b, fieldLease, kv.Lease)
}
