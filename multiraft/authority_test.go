package multiraft

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"go.etcd.io/raft/v3/raftpb"
)

// A leader that has voted for its successor does not vouch for itself, even before its role is published.
func TestAuthorityReadsPromise(t *testing.T) {
	g := &Group{}
	g.authority.electorate.Store(&vouch.Authority{Term: 7, Others: []vouch.Voter{{Replica: 2, Node: 2}, {Replica: 3, Node: 3}}})
	if g.authority.promised.Store(7); g.Authority() == nil {
		t.Error("a leader has no authority")
	}
	if g.authority.promised.Store(8); g.Authority() != nil {
		t.Error("a leader has authority after it has promised a later term")
	}
}

func TestAuthorityNeedsPlainMajority(t *testing.T) {
	var a authority
	a.promised.Store(7)
	m, plain := testMembers(), &raftpb.ConfState{Voters: []uint64{1, 2}, Learners: []uint64{3}}
	a.update(&Status{Role: Leader, Term: 7}, plain, m)
	if e := a.current(); e == nil || !slices.Equal(e.Others, []vouch.Voter{{Replica: 2, Node: 20}}) {
		t.Errorf("the electorate is %+v, want only the other voter", e)
	}
	if a.update(&Status{Role: Follower, Term: 7}, plain, m); a.current() != nil {
		t.Error("a follower has an electorate")
	}
	joint := &raftpb.ConfState{Voters: []uint64{1, 2}, VotersOutgoing: []uint64{1, 3}}
	if a.update(&Status{Role: Leader, Term: 7}, joint, m); a.current() != nil {
		t.Error("a joint configuration has an electorate")
	}
}
