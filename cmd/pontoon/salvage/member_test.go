package salvage

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// TestIncompleteLeases: a member that has only some lease ranges cannot stand in for the cluster.
func TestIncompleteLeases(t *testing.T) {
	s := &Survey{Placement: Range{ID: ids.PlacementRange}, Leases: Range{ID: ids.SystemRange}}
	if err := complete(s, zap.NewNop()); err != nil {
		t.Fatal(err)
	}
	s.Missing = errNoLeases
	if err := complete(s, zap.NewNop()); err == nil || !strings.Contains(err.Error(), "lease ranges") {
		t.Errorf("got %v", err)
	}
}

// TestMemberInDoubt: Member cannot ask for consent, so it logs the keys.
func TestMemberInDoubt(t *testing.T) {
	key := &pontoonpb.KeySpan{Start: ids.UserKey([]byte("k")), End: ids.UserKey([]byte("k\x00"))}
	s := &Survey{
		Placement: Range{ID: ids.PlacementRange}, Leases: Range{ID: ids.SystemRange},
		InDoubt: []*pontoonpb.BatchInDoubt{{Keys: []*pontoonpb.KeySpan{key}}},
	}
	core, logs := observer.New(zap.WarnLevel)
	err := complete(s, zap.New(core))
	if err != nil || logs.FilterField(zap.Strings("keys", []string{`"k"`})).Len() != 1 {
		t.Errorf("got %v, and logged %v", err, logs.All())
	}
}
