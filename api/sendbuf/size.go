package sendbuf

import (
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// leaseStatusBytes is the encoded size of a lease in a list.
const leaseStatusBytes = 12

// TooLarge is the error for an answer that can never fit.
func TooLarge(bytes, most int64) error {
	return status.Errorf(codes.ResourceExhausted,
		"pontoon: the response needs %d MiB of memory or more, but this node allows %d MiB per "+
			"response: paginate with a limit, use RangeStream, or raise --memory-limit",
		bytes>>20, most>>20)
}

// SizeOf returns about how large a message is, or at least CountedBytes if it is larger than that. It does
// not look at every field, since most messages are small.
func SizeOf(m proto.Message) (bytes int) {
	switch m := m.(type) {
	case *pb.RangeResponse:
		for i := 0; i < len(m.Kvs) && bytes < CountedBytes; i++ {
			bytes += eval.KVSize(m.Kvs[i])
		}
	case *pb.RangeStreamResponse:
		return SizeOf(m.RangeResponse)
	case *pb.PutResponse:
		if m.PrevKv != nil {
			bytes = eval.KVSize(m.PrevKv)
		}
	case *pb.DeleteRangeResponse:
		for i := 0; i < len(m.PrevKvs) && bytes < CountedBytes; i++ {
			bytes += eval.KVSize(m.PrevKvs[i])
		}
	case *pb.TxnResponse:
		for i := 0; i < len(m.Responses) && bytes < CountedBytes; i++ {
			bytes += sizeOfOp(m.Responses[i])
		}
	case *pb.WatchResponse:
		for i := 0; i < len(m.Events) && bytes < CountedBytes; i++ {
			bytes += eval.KVSize(m.Events[i].Kv)
			if old := m.Events[i].PrevKv; old != nil {
				bytes += eval.KVSize(old)
			}
		}
	case *pb.LeaseTimeToLiveResponse:
		for i := 0; i < len(m.Keys) && bytes < CountedBytes; i++ {
			bytes += len(m.Keys[i])
		}
	case *pb.LeaseLeasesResponse:
		return leaseStatusBytes * len(m.Leases)
	case *pontoonpb.LeaderResponse:
		return len(m.GetKv().GetValue())
	case *pb.SnapshotResponse:
		return len(m.Blob)
	case *pontoonpb.SnapshotSaveResponse:
		return len(m.Data)
	}
	return bytes
}

func sizeOfOp(r *pb.ResponseOp) int {
	switch r := r.Response.(type) {
	case *pb.ResponseOp_ResponseRange:
		return SizeOf(r.ResponseRange)
	case *pb.ResponseOp_ResponsePut:
		return SizeOf(r.ResponsePut)
	case *pb.ResponseOp_ResponseDeleteRange:
		return SizeOf(r.ResponseDeleteRange)
	case *pb.ResponseOp_ResponseTxn:
		return SizeOf(r.ResponseTxn)
	}
	return 0
}
