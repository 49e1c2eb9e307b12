package node

import (
	"errors"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestProtocolTexts pins the error texts by which nodes of all releases recognize each other's rejections.
// Rewording one breaks bootstrap and removal in a mixed cluster.
func TestProtocolTexts(t *testing.T) {
	if !errors.Is(refusal("pontoon: node a n1 was removed from the cluster"), ErrRemoved) {
		t.Error("a removal is not recognized")
	}
	const otherDisk = "pontoon: node a n1 is known with disk 1 and came with disk 2"
	if got := catalog.DiskError(10, "n1", 1, 2).Error(); !strings.HasPrefix(got, otherDisk) || !catalog.SaysOtherDisk(otherDisk) {
		t.Errorf("a replaced disk: %s", got)
	}
	const hasData = "pontoon: member a n1 has this peer URL and data already"
	n := &Node{cfg: Default()}
	_, err := door{n: n}.introduction(t.Context(), placement.NodeInfo{ID: 10, Name: "n1", DiskID: 1}, nil)
	if s := status.Convert(err); s.Code() != codes.FailedPrecondition || !strings.HasPrefix(s.Message(), hasData) {
		t.Errorf("a member with data: %v", err)
	}
	if got := (bootstrapper{n}).alreadyBootstrapped(hasData).Error(); !strings.Contains(got, "member a n1 has already been bootstrapped") {
		t.Errorf("the member is not recognized: %s", got)
	}
}
