package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// pastOf makes a history of a few keys. Several of them may change in one revision.
func pastOf(rng *rand.Rand, revisions int) *Timeline {
	var events []Event
	now := map[string]KV{}
	for rev := int64(2); rev < int64(revisions); rev++ {
		keys := []string{"a", "b", "c", "d"}
		rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
		for _, key := range keys[:1+rng.IntN(3)] {
			old, ok := now[key]
			if ok && rng.IntN(3) == 0 {
				events = append(events, Event{Key: key, Mod: rev, Deleted: true})
				delete(now, key)
				continue
			}
			kv := KV{Key: key, Value: fmt.Sprint(rev), Mod: rev, Create: rev, Version: 1}
			if ok {
				kv.Create, kv.Version = old.Create, old.Version+1
			}
			now[key] = kv
			events = append(events, Event{KV: kv})
		}
	}
	return NewTimeline(events)
}

// seen returns what a watch of a correct store gets from a revision on. It has two calls, and some bookmarks.
func seen(rng *rand.Rand, t *Timeline, start int64) *Watch {
	w := &Watch{Span: Span{"a", "d"}, PrevKV: true}
	call := WatchCall{Start: start, Responses: []WatchResponse{{Kind: Created, Revision: start + 3}}}
	list := t.of(w)
	for i := 0; i < len(list); {
		rev := t.events[list[i]].Mod
		r := WatchResponse{Kind: Events, Revision: rev}
		for ; i < len(list) && t.events[list[i]].Mod == rev; i++ {
			e := t.events[list[i]]
			r.Events = append(r.Events, &e)
		}
		if rev < start {
			continue
		}
		call.Responses = append(call.Responses, r)
		if rng.IntN(3) == 0 {
			call.Responses = append(call.Responses, WatchResponse{Kind: Progress, Revision: rev})
		}
		if len(w.Calls) == 0 && rev > start+20 {
			w.Calls = append(w.Calls, call)
			call = WatchCall{Start: rev + 1, Known: rev, Responses: []WatchResponse{{Kind: Created, Revision: rev + 1}}}
		}
	}
	w.Calls = append(w.Calls, call)
	return w
}

func TestPlantedWatchViolations(t *testing.T) {
	// place returns the first call and the index of a response in it. The response has at least that many
	// events, and at least two others follow it.
	place := func(w *Watch, events int) (*WatchCall, int) {
		c := &w.Calls[0]
		for i := 5; i < len(c.Responses)-2; i++ {
			if len(c.Responses[i].Events) >= events {
				return c, i
			}
		}
		panic("no such place")
	}
	for _, tc := range []struct {
		name, rule string
		plant      func(w *Watch)
	}{
		{"good", "", func(*Watch) {}},
		{"a response is lost", "reliable", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses = slices.DeleteFunc(c.Responses, func(r WatchResponse) bool { return r.Kind == Progress })
			i = min(i, len(c.Responses)-2)
			c.Responses = slices.Delete(c.Responses, i, i+1)
		}},
		{"the first event of several is lost", "reliable", func(w *Watch) {
			c, i := place(w, 2)
			c.Responses[i].Events = c.Responses[i].Events[1:]
		}},
		{"the last event of several is lost", "atomic", func(w *Watch) {
			c, i := place(w, 2)
			c.Responses[i].Events = c.Responses[i].Events[:1]
		}},
		{"a response comes twice", "unique", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses = slices.Insert(c.Responses, i, c.Responses[i])
		}},
		{"two events change places", "ordered", func(w *Watch) {
			c, i := place(w, 2)
			ev := c.Responses[i].Events
			ev[0], ev[1] = ev[1], ev[0]
		}},
		{"a revision is cut", "atomic", func(w *Watch) {
			c, i := place(w, 2)
			second := c.Responses[i]
			second.Events = second.Events[1:]
			c.Responses[i].Events = c.Responses[i].Events[:1]
			c.Responses = slices.Insert(c.Responses, i+1, second)
		}},
		{"a fragment is no cut", "", func(w *Watch) {
			c, i := place(w, 2)
			second := c.Responses[i]
			second.Events = second.Events[1:]
			c.Responses[i].Events, c.Responses[i].Fragment = c.Responses[i].Events[:1], true
			c.Responses = slices.Insert(c.Responses, i+1, second)
		}},
		{"a bookmark too far", "bookmarkable", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses = slices.Insert(c.Responses, i, WatchResponse{Kind: Progress, Revision: c.Responses[i].Revision})
		}},
		{"a bookmark back", "bookmarkable", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses = slices.Insert(c.Responses, i+1, WatchResponse{Kind: Progress, Revision: c.Responses[i].Revision - 1})
		}},
		{"a value of another", "exact", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses[i].Events[0].Value += "!"
		}},
		{"an event from nowhere", "exact", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses[i].Events[0].Key = "ax"
		}},
		{"a header below", "exact", func(w *Watch) {
			c, i := place(w, 1)
			c.Responses[i].Revision--
		}},
		{"another previous version", "exact", func(w *Watch) {
			for _, e := range eventsOf(w) {
				if e.Prev != nil {
					p := *e.Prev
					p.Mod--
					e.Prev = &p
					return
				}
			}
		}},
		{"no previous version", "exact", func(w *Watch) {
			for _, e := range eventsOf(w) {
				if e.Prev != nil {
					e.Prev = nil
					return
				}
			}
		}},
		{"a call starts too late", "resumable", func(w *Watch) { w.Calls[1].Start++ }},
		{"the last event never comes", "reliable", func(w *Watch) {
			c := &w.Calls[1]
			for c.Responses[len(c.Responses)-1].Kind == Progress {
				c.Responses = c.Responses[:len(c.Responses)-1]
			}
			c.Responses = c.Responses[:len(c.Responses)-1]
		}},
		{"created in the past", "start", func(w *Watch) {
			w.Calls[0].Start, w.Calls[0].Known = 0, w.Calls[0].Responses[0].Revision+1
		}},
		{"created before what the client has seen", "start", func(w *Watch) { w.Calls[1].Responses[0].Revision = w.Calls[1].Start - 2 }},
		{"canceled", "floor", func(w *Watch) {
			w.Calls[1].Responses = append(w.Calls[1].Responses, WatchResponse{Kind: Canceled})
		}},
		{"canceled by compaction in the middle", "floor", func(w *Watch) {
			r := WatchResponse{Kind: Compacted, Compact: 1000, Floor: 1000}
			w.Calls[1].Responses = append(w.Calls[1].Responses, r)
		}},
		{"canceled by a compaction that nobody asked for", "floor", func(w *Watch) {
			w.Calls[1].Responses = append(w.Calls[1].Responses[:1], WatchResponse{Kind: Compacted, Compact: 1000, Floor: 999})
		}},
		{"canceled by compaction", "", func(w *Watch) {
			w.Calls[1].Responses = append(w.Calls[1].Responses[:1], WatchResponse{Kind: Compacted, Compact: 1000, Floor: 1000})
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for seed := range uint64(20) {
				rng := rand.New(rand.NewPCG(seed, 1))
				line := pastOf(rng, 100)
				w := seen(rng, line, 10)
				tc.plant(w)
				found := CheckWatch(w, line, 99)
				switch {
				case tc.rule == "" && found != nil:
					t.Fatalf("seed %d: %v", seed, found)
				case tc.rule != "" && (found == nil || found.Rule != tc.rule):
					t.Fatalf("seed %d: found %v, not a violation of %s", seed, found, tc.rule)
				}
			}
		})
	}
}

func eventsOf(w *Watch) (all []*Event) {
	for _, c := range w.Calls {
		for _, r := range c.Responses {
			all = append(all, r.Events...)
		}
	}
	return all
}

func TestPlantedTimelineViolations(t *testing.T) {
	ops := []Op{op(1, 2, Put, "a", "1", 2), op(3, 4, Put, "b", "2", 3), op(5, 6, Delete, "a", "", 4), unknown(op(7, 8, Put, "b", "3", 0))}
	put := func(key, value string, mod, create, version int64) Event {
		return Event{Key: key, Value: value, Mod: mod, Create: create, Version: version}
	}
	good := []Event{put("a", "1", 2, 2, 1), put("b", "2", 3, 3, 1), {Key: "a", Mod: 4, Deleted: true}, put("b", "3", 5, 3, 2)}
	for _, tc := range []struct {
		name  string
		plant func(e []Event) []Event
		found bool
	}{
		{"good", func(e []Event) []Event { return e }, false},
		{"the unknown did not happen", func(e []Event) []Event { return e[:3] }, false},
		{"a lost write", func(e []Event) []Event { return slices.Delete(e, 1, 2) }, true},
		{"a write of nobody", func(e []Event) []Event { return append(e, put("c", "9", 6, 6, 1)) }, true},
		{"another key deleted", func(e []Event) []Event { e[2].Key = "b"; return e }, true},
		{"a wrong version", func(e []Event) []Event { e[3].Version = 3; return e }, true},
		{"a wrong create revision", func(e []Event) []Event { e[3].Create = 5; return e }, true},
		{"a deletion of nothing", func(e []Event) []Event { return append(e, Event{Key: "a", Mod: 6, Deleted: true}) }, true},
	} {
		found := CheckTimeline(NewTimeline(tc.plant(slices.Clone(good))), ops)
		if (len(found) > 0) != tc.found {
			t.Errorf("%s: %v", tc.name, found)
		}
	}
}
