package adopt

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// After a compaction, an adoption compares all keys again. After an eviction, it only has to open another watch.
func TestFeedDistinguishesEvictionFromCompaction(t *testing.T) {
	fillAfterCancel := func(reason string) error {
		responses := make(chan *pb.WatchResponse, 1)
		responses <- &pb.WatchResponse{Canceled: true, CompactRevision: 7, CancelReason: reason}
		f := feed{watch: &watch{responses: responses}}
		return f.fill(t.Context(), 10)
	}
	if err := fillAfterCancel(""); !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		t.Errorf("after a compaction: got %v, want %v", err, rpctypes.ErrGRPCCompacted)
	}
	err := fillAfterCancel("pontoon: this node has no memory for more watchers: cancel unused watchers")
	if status.Code(err) != codes.Unavailable {
		t.Errorf("after an eviction: got %v, want the code %v", err, codes.Unavailable)
	}
}
