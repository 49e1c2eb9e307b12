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

// TestEarlierReleases classifies the texts that they send.
func TestEarlierReleases(t *testing.T) {
	for text, want := range map[string]*pontoonpb.Rejection{
		"pontoon: node a n1 was removed from the cluster":              {Reason: Removed},
		"pontoon: node a n1 is known with disk 1 and came with disk 2": {Reason: OtherDisk},
		"node a is of cluster 1 and node b of cluster 2":               {Reason: OtherCluster},
		"pontoon: member a n1 has this peer URL and data already: bring its data directory back, or remove the member first": {
			Reason: HasData, Member: 10, MemberName: "n1",
		},
		"pontoon: member a  has this peer URL and data already": {Reason: HasData, Member: 10},
		"pontoon: the node is starting":                         {Reason: Other},
		"connection refused":                                    nil,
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
		sent := Errorf(reason, "tls: "+RemovedText)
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
