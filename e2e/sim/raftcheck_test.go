package sim

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// TestRaftChecker plays short histories to the checker. Only the last event of each may break a property.
func TestRaftChecker(t *testing.T) {
	event := func(p rafttrace.Point, term uint64, id entryID, data string) rafttrace.Event {
		return rafttrace.Event{Point: p, Term: term, Range: &ids.Descriptor{ID: 3}, Entries: []*raftpb.Entry{
			{Term: &id.term, Index: &id.index, Data: []byte(data)},
		}}
	}
	win := func(term uint64, last entryID) rafttrace.Event { return event(rafttrace.Elected, term, last, "") }
	store := func(id entryID, data string) rafttrace.Event { return event(rafttrace.BeforeAppend, 0, id, data) }
	apply := func(term uint64, id entryID) rafttrace.Event { return event(rafttrace.BeforeApply, term, id, "") }
	for _, test := range []struct {
		violated string
		events   []rafttrace.Event
	}{
		{"election safety", []rafttrace.Event{win(6, entryID{5, 10}), win(6, entryID{5, 10})}},
		{"log matching", []rafttrace.Event{store(entryID{6, 11}, "a"), store(entryID{6, 11}, "b")}},
		{"state machine safety", []rafttrace.Event{apply(6, entryID{6, 11}), apply(7, entryID{7, 11})}},
		{"leader completeness", []rafttrace.Event{apply(6, entryID{6, 11}), win(7, entryID{5, 12})}},
		{"leader completeness", []rafttrace.Event{win(7, entryID{6, 11}), apply(6, entryID{6, 12})}},
		{"", []rafttrace.Event{store(entryID{6, 11}, "a"), store(entryID{7, 11}, ""), apply(7, entryID{7, 11})}},
		{"", []rafttrace.Event{apply(8, entryID{8, 11}), win(7, entryID{5, 10})}}, // its votes were delayed
	} {
		var checker raftChecker
		for i, e := range test.events {
			_, err := checker.observe(&Node{index: i + 1}, e)
			want := i == len(test.events)-1 && test.violated != ""
			if (err != nil) != want || want && !strings.Contains(err.Error(), test.violated) {
				t.Errorf("%q, event %d: %v", test.violated, i, err)
			}
		}
	}
}

// TestRaftCheckerKeepsLeaseRanges: a lease range still counts when the placement group has a higher generation.
func TestRaftCheckerKeepsLeaseRanges(t *testing.T) {
	var checker raftChecker
	for i, d := range []*ids.Descriptor{
		{ID: ids.PlacementRange, Generation: 9, Span: ids.SystemSpan, Replicas: []ids.ReplicaDesc{{Node: 1}}},
		{ID: 2, Generation: 1, Span: ids.SystemSpan, Replicas: []ids.ReplicaDesc{{Node: 2}}},
	} {
		if _, err := checker.observe(&Node{index: i + 1, id: d.Replicas[0].Node}, rafttrace.Event{Range: d}); err != nil {
			t.Fatal(err)
		}
	}
	if !checker.survives([]ids.NodeID{3}) {
		t.Error("the ranges do not survive the loss of a node without replicas")
	}
	if checker.survives([]ids.NodeID{2}) {
		t.Error("the lease range survives the loss of its only replica")
	}
}
