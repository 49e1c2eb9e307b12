package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestSplitDropsChangeEntry: in the new range's log, the same index and term would name another entry, which its
// replicas would then consider committed.
func TestSplitDropsChangeEntry(t *testing.T) {
	d := &ids.Descriptor{ID: 3, Span: ids.UserSpace, ChangeIndex: 12, ChangeTerm: 6}
	left, right := splitAt(d, &pontoonpb.SplitRequest{Key: ids.UserKey([]byte("m")), NewRange: 4})
	if left.ChangeIndex != 12 || left.ChangeTerm != 6 || right.ChangeIndex != 0 || right.ChangeTerm != 0 {
		t.Errorf("left: %+v, right: %+v", *left, *right)
	}
}
