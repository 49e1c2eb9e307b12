package watch

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

func TestInvariants(t *testing.T) {
	span := func(from, to string) ids.Span { return ids.UserSpan([]byte(from), []byte(to)) }
	events := func(revs ...ids.Revision) (out []*event.Released) {
		for _, rev := range revs {
			out = append(out, event.New(&Event{Key: ids.UserKey([]byte("k")), Rev: rev}))
		}
		return out
	}
	// state is a fan-in whose frontier has just advanced from 5 to 10, and that is about to release up to 20.
	type state struct {
		*fanIn
		before ids.Revision
		out    []*event.Released
		reads  []RangeRead
	}
	for i, c := range []struct {
		want   string
		change func(*state)
	}{
		{"<nil>", func(*state) {}},
		{"regressed", func(s *state) { s.before = 11 }},
		{"regressed", func(s *state) { s.heading.Store(11) }},
		{"<nil>", func(s *state) { s.mu.spillTo = 11 }},
		{"spilled", func(s *state) { s.mu.spillTo = 10 }},
		{"spilled", func(s *state) { s.mu.spillTo = 11; s.mu.set.add(&watcher{Key: "k"}) }},
		{"unreleased event", func(s *state) { s.mu.waiting.add(&Event{Rev: 10}) }},
		{"unreleased event", func(s *state) { s.before = 10; s.mu.waiting.add(&Event{Rev: 10}) }},
		{"passed range 3", func(s *state) { s.mu.inputs[0].v = 9 }},
		{"passed range 4", func(s *state) { s.mu.inputs[1].node.v = 9 }},
		{"<nil>", func(s *state) { s.before, s.mu.inputs[1].node.v = 10, 9 }},
		{"outside", func(s *state) { s.out = events(10, 11) }},
		{"outside", func(s *state) { s.out = events(11, 21) }},
		{"twice or out of order", func(s *state) { s.out = events(11, 11) }},
		{"twice or out of order", func(s *state) { s.out = events(12, 11) }},
		{"fan-in: gap", func(s *state) { s.mu.inputs[1].span = span("n", "z") }},
		{"overlaps", func(s *state) { s.mu.inputs[1].span = span("l", "z") }},
		{"catch-up: gap", func(s *state) { s.reads = s.reads[:1] }},
	} {
		s := &state{fanIn: &fanIn{span: span("a", "z")}, before: 5, out: events(11, 20)}
		s.frontier.Store(10)
		s.heading.Store(10)
		s.mu.waiting.add(&Event{Rev: 11})
		s.mu.inputs = []*input{
			{desc: &ids.Descriptor{ID: 3}, span: span("a", "m"), v: 10},
			{desc: &ids.Descriptor{ID: 4}, span: span("m", "z"), v: 5, parked: true, node: &leaderNode{v: 12}},
		}
		s.reads = []RangeRead{{Span: span("c", "m")}, {Span: span("m", "p")}}
		c.change(s)
		err := cmp.Or(checkFrontier(s.fanIn, s.before), checkReleased(s.fanIn, s.out, 20), checkInputs(s.fanIn),
			checkReads(s.reads, span("c", "p")))
		if got := fmt.Sprint(err); !strings.Contains(got, c.want) {
			t.Errorf("case %d: got %s, want %s", i, got, c.want)
		}
	}
}
