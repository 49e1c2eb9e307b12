package rejection

import (
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Nodes recognize rejections by these texts if a custom transport drops the reason. So every rejection
// must contain the text of its reason, and every error of the join service (Door) must begin with nodePrefix.
const (
	RemovedText      = "was removed from the cluster"
	OtherDiskText    = "is known with disk"
	OtherClusterText = " is of cluster "
	// HasDataText follows "member ID NAME".
	HasDataText = " has this peer URL and data already"
	FencedText  = "by pontoon range recover"

	nodePrefix = "pontoon: "
)

// fromText classifies an error without a reason, as from a custom transport that
// passes on only text. It returns nil if the text is not a node's.
func fromText(text string) *pontoonpb.Rejection {
	switch {
	case strings.Contains(text, FencedText):
		return &pontoonpb.Rejection{Reason: Fenced}
	case strings.Contains(text, RemovedText):
		return &pontoonpb.Rejection{Reason: Removed}
	case strings.Contains(text, OtherDiskText):
		return &pontoonpb.Rejection{Reason: OtherDisk}
	case strings.Contains(text, OtherClusterText):
		return &pontoonpb.Rejection{Reason: OtherCluster}
	case strings.Contains(text, HasDataText):
		before, _, _ := strings.Cut(text, HasDataText)
		_, member, _ := strings.Cut(before, "member ")
		hex, name, _ := strings.Cut(member, " ")
		id, _ := strconv.ParseUint(hex, 16, 64) // 0 means unknown
		return &pontoonpb.Rejection{Reason: HasData, Member: id, MemberName: name}
	case strings.HasPrefix(text, nodePrefix):
		return &pontoonpb.Rejection{Reason: Other}
	}
	return nil
}
