package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
)

// A leader that has voted for its successor does not vouch for itself, even before its role is published.
func TestAuthorityReadsPromise(t *testing.T) {
	g := &Group{}
	g.electorate.Store(&electorate{Term: 7, Others: []vouch.Voter{{Replica: 2, Node: 2}, {Replica: 3, Node: 3}}})
	if g.promised.Store(7); g.Authority() == nil {
		t.Error("a leader has no authority")
	}
	if g.promised.Store(8); g.Authority() != nil {
		t.Error("a leader has authority after it has promised a later term")
	}
}
