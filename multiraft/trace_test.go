package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
)

func TestTracerReportsEntryBeforeTerm(t *testing.T) {
	var events []rafttrace.Event
	tr := tracer{members: testMembers(), trace: func(e rafttrace.Event) { events = append(events, e) }}
	tr.elected(&Status{Term: 3, TermStart: 11}, testLog())
	if len(events) != 1 {
		t.Fatalf("got %d events", len(events))
	}
	e, before := events[0], events[0].Entries[0]
	if e.Point != rafttrace.Elected || e.Replica != 1 || e.Term != 3 || before.GetIndex() != 10 || before.GetTerm() != 1 {
		t.Errorf("got %+v, want replica 1 elected in term 3 after entry 10 of term 1", e)
	}
}
