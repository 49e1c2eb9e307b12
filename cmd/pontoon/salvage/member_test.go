package salvage

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestIncompleteLeases: a member that has only some lease ranges cannot stand in for the cluster.
func TestIncompleteLeases(t *testing.T) {
	s := &Survey{Placement: Range{ID: ids.PlacementRange}, Leases: Range{ID: ids.SystemRange}}
	if err := complete(s); err != nil {
		t.Fatal(err)
	}
	s.Missing = errNoLeases
	if err := complete(s); err == nil || !strings.Contains(err.Error(), "lease ranges") {
		t.Errorf("got %v", err)
	}
}

// TestMemberInDoubt: Member cannot ask for consent, so it names the keys and the commands that can.
func TestMemberInDoubt(t *testing.T) {
	key := &pontoonpb.KeySpan{Start: ids.UserKey([]byte("k")), End: ids.UserKey([]byte("k\x00"))}
	err := complete(&Survey{
		Placement: Range{ID: ids.PlacementRange}, Leases: Range{ID: ids.SystemRange},
		InDoubt: []*pontoonpb.BatchInDoubt{{Keys: []*pontoonpb.KeySpan{key}}},
	})
	if err == nil || !strings.Contains(err.Error(), `"k"`) || !strings.Contains(err.Error(), "pontoon salvage") {
		t.Errorf("got %v", err)
	}
}
