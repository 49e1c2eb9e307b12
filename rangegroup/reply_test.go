package rangegroup

import (
	"bytes"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func TestReplyTakesOneAllocation(t *testing.T) {
	for _, size := range []int{0, 200, 1 << 15} {
		resp := &pb.PutResponse{PrevKv: &mvccpb.KeyValue{Value: make([]byte, size)}}
		var got []byte
		keep := func(b []byte, _ error) { got = b }
		allocs := testing.AllocsPerRun(100, func() { replyMessage(resp, nil, keep) })
		body, _ := proto.Marshal(resp)
		if want, _ := proto.Marshal(&pontoonpb.RangeReply{Response: body}); !bytes.Equal(got, want) || allocs > 1 {
			t.Errorf("a value of %d bytes: %v allocations for %.20x, want one for %.20x", size, allocs, got, want)
		}
	}
}
