package rejection

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// TestEarlierReleases: without a reason, the text shows only whether a node has sent the error.
func TestEarlierReleases(t *testing.T) {
	for text, want := range map[string]*pontoonpb.Rejection{
		"pontoon: the node is importing etcd's data":      {Reason: Other},
		"pontoon: node a n1 was removed from the cluster": {Reason: Other},
		"connection refused":                              nil,
	} {
		for _, err := range []error{New(nil, text), errors.New(text), status.Error(codes.FailedPrecondition, text)} {
			if got := Of(err); !proto.Equal(got, want) {
				t.Errorf("%v: got %v, want %v", err, got, want)
			}
		}
	}
}

// TestReasonOverridesText includes a reason that only a later release knows.
func TestReasonOverridesText(t *testing.T) {
	for _, reason := range []pontoonpb.Rejection_Reason{Other, OtherDisk, 99} {
		sent := Errorf(reason, "tls: was removed from the cluster")
		called := wire.ErrorFromProto(wire.ErrorToProto(Status(codes.FailedPrecondition, sent)))
		for _, err := range []error{sent, fmt.Errorf("wrapped: %w", sent), called, Response(called)} {
			if !Is(err, reason) || TLSFailed(err) {
				t.Errorf("%v: got %v, want %v", err, Of(err), reason)
			}
		}
	}
	if Of(nil) != nil || Is(nil, Other) || Response(nil) != nil {
		t.Error("success counts as a rejection")
	}
}
