package salvage

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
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
