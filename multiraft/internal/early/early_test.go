package early

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

type write uint64

func (w write) LastIndex() uint64 { return uint64(w) }

func TestWritesWaitForProofsInOrder(t *testing.T) {
	var e Entries[write]
	first, second, third := e.Add(5, Stamp{}), e.Add(6, Stamp{}), e.Add(7, Stamp{})
	if e.Hold(4) || !e.Hold(5) || !e.Hold(0) || !e.Hold(6) || !e.Hold(7) {
		t.Fatalf("held %v, want all from the first unproven entry on", e.Held())
	}
	released := func(want ...write) {
		t.Helper()
		var got []write
		if e.Release(func(w write) { got = append(got, w) }); !slices.Equal(got, want) {
			t.Errorf("released %v, want %v", got, want)
		}
	}
	second.Resolve(true)
	third.Resolve(false)
	released()
	if e.Failed() {
		t.Error("failed while the first proof is in flight")
	}
	first.Resolve(true)
	released(5, 0, 6)
	if !e.Failed() || e.Done() {
		t.Error("the failed proof went unnoticed")
	}
	e.Acknowledged(7)
	released(7)
	if e.Failed() || !e.Done() {
		t.Error("a follower's acknowledgement did not count as a proof")
	}
}

func TestRoute(t *testing.T) {
	var e Entries[write]
	stamp := func(term uint64, node ids.NodeID) Stamp {
		return Stamp{term, []ids.ReplicaDesc{{Node: node, Replica: ids.ReplicaID(10 * node)}}}
	}
	// route sends one entry to a replica whose node has the same number.
	route := func(to, index uint64, wantVoter ids.ReplicaID, wantParked bool) {
		t.Helper()
		m := &raftpb.Message{To: &to, Index: new(index - 1), Entries: []*raftpb.Entry{{}}}
		if voter, term, parked := e.Route(m, ids.NodeID(to)); voter != wantVoter || parked != wantParked || voter != 0 && term != 1 {
			t.Errorf("entry %d to %d: voter %d, term %d, parked %v", index, to, voter, term, parked)
		}
	}
	e.Add(5, stamp(1, 3))
	e.Add(6, stamp(1, 2))
	route(3, 4, 0, false)
	route(2, 5, 20, false)
	route(3, 5, 0, true) // only the last stamp counts
	route(3, 4, 0, true) // must not overtake
	e.Add(7, stamp(2, 2))
	route(2, 7, 0, true) // a vouch for term 2 does not prove term 1
	e.Acknowledged(7)
	if n := len(e.TakeParked()); n != 3 {
		t.Errorf("%d parked appends, want 3", n)
	}
	route(3, 5, 0, false)
}
