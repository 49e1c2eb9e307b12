package history

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"sync"
)

// Event is a version of a key, as the store has it or as a watcher got it. A deletion has only Key and Mod.
type Event struct {
	KV
	Deleted bool
	Prev    *KV // the previous version, if the watcher got it
}

// Watch is one watch as its user sees it: one sequence, although it may have been resumed many times.
type Watch struct {
	Span
	NoPut, NoDelete, PrevKV bool
	Calls                   []WatchCall
}

// String returns what was watched.
func (w *Watch) String() string {
	return fmt.Sprintf("[%q,%q) noPut %v noDelete %v prevKV %v", w.Key, w.End, w.NoPut, w.NoDelete, w.PrevKV)
}

// WatchCall is one watch of a store, from its creation until it was canceled or its connection broke.
type WatchCall struct {
	Node      int
	Start     int64 // the requested start revision; 0: now
	Known     int64 // the greatest revision in any answer before the request
	Responses []WatchResponse
}

// WatchResponse is one response.
type WatchResponse struct {
	Kind     WatchKind
	Revision int64 // of the header
	Floor    int64 // the greatest revision whose compaction any client had requested when the response came
	Compact  int64 // of Compacted
	Events   []*Event
	Fragment bool   // more fragments follow
	Reason   string // of Canceled
	// Recovered is set if a range recovery had begun. It discards history even under watchers that are reading it.
	Recovered bool
}

// WatchKind is what a response is about.
type WatchKind uint8

// The kinds of response.
const (
	Created WatchKind = iota
	Events
	Progress
	Compacted // canceled, because the start is compacted
	Canceled  // canceled for any other reason
)

// Timeline has all changes in the order of their events. Its methods may be called concurrently.
type Timeline struct {
	events []Event
	at     map[versionID]int // index in events

	mu    sync.Mutex
	spans map[spanID][]int // guarded by mu: a cache
}

type versionID struct {
	key string
	mod int64
}

type spanID struct {
	Span
	noPut, noDelete bool
}

// NewTimeline takes all versions that a store had, each once, in the order of (revision, operation).
func NewTimeline(events []Event) *Timeline {
	t := &Timeline{events: events, at: make(map[versionID]int, len(events)), spans: map[spanID][]int{}}
	newest := map[string]int{}
	for i := range events {
		e := &events[i]
		t.at[versionID{e.Key, e.Mod}] = i
		e.Prev = nil
		if before, ok := newest[e.Key]; ok && !events[before].Deleted {
			e.Prev = &events[before].KV
		}
		newest[e.Key] = i
	}
	return t
}

// Len is the number of events.
func (t *Timeline) Len() int { return len(t.events) }

// of returns the indexes of the events that a watch has to get.
func (t *Timeline) of(w *Watch) []int {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := spanID{w.Span, w.NoPut, w.NoDelete}
	list, ok := t.spans[id]
	if !ok {
		for i := range t.events {
			e := &t.events[i]
			if w.Covers(e.Key) && !(e.Deleted && w.NoDelete) && !(!e.Deleted && w.NoPut) {
				list = append(list, i)
			}
		}
		t.spans[id] = list
	}
	return list
}

// Last returns the revision of the last event that a watch has to get, or 0 if there is none.
func (t *Timeline) Last(w *Watch) int64 {
	if list := t.of(w); len(list) > 0 {
		return t.events[list[len(list)-1]].Mod
	}
	return 0
}

// CheckWatch returns the first violation in what a watch got, if any. Later ones mostly follow from it. At
// its end the watch has to have everything up to the revision end, unless its start was compacted. The rules:
//
//	ordered       revisions rise, and the events of one revision are in the order of its operations
//	unique        no event comes twice
//	reliable      no event is left out between two others
//	atomic        a response has all events of a revision or none; fragments of one response count together
//	resumable     a call from the revision after the last event continues without loss
//	bookmarkable  progress at R: everything up to R has come, and nothing of it comes later
//	exact         every event is what happened, with the previous version
//	start         a watch from now on begins after everything that was answered before the request
//	floor         only a watch from a compacted revision is canceled
func CheckWatch(w *Watch, t *Timeline, end int64) *Violation {
	c := watchChecker{w: w, t: t, want: t.of(w)}
	for i := range w.Calls {
		c.call = i
		if v := c.checkCall(&w.Calls[i]); v != nil {
			return v
		}
	}
	if c.compacted || len(w.Calls) == 0 {
		return nil // events are guaranteed only until their history is compacted
	}
	if c.next < len(c.want) && t.events[c.want[c.next]].Mod <= end {
		return c.fault("reliable", "%v never came, the last position is %d", &t.events[c.want[c.next]], c.pos)
	}
	return nil
}

type watchChecker struct {
	w         *Watch
	t         *Timeline
	want      []int
	next      int   // index in want of the first event that has not come
	pos       int64 // everything up to this revision has come
	call      int
	begun     bool // pos is known
	compacted bool
}

func (c *watchChecker) fault(rule, format string, args ...any) *Violation {
	where := fmt.Sprintf("watch %v, call %d of %d", c.w, c.call+1, len(c.w.Calls))
	if c.call < len(c.w.Calls) {
		where += fmt.Sprintf(" (node %d, from %d)", c.w.Calls[c.call].Node, c.w.Calls[c.call].Start)
	}
	return &Violation{Rule: rule, Text: where + ": " + fmt.Sprintf(format, args...)}
}

// moveTo sets pos after everything up to a revision has come.
func (c *watchChecker) moveTo(pos int64) {
	c.pos = pos
	c.next = sort.Search(len(c.want), func(i int) bool { return c.t.events[c.want[i]].Mod > pos })
}

func (c *watchChecker) checkCall(call *WatchCall) *Violation {
	switch {
	case !c.begun && call.Start != 0:
		c.moveTo(call.Start - 1)
		c.begun = true
	case c.begun && call.Start != c.pos+1 && !c.compacted:
		return c.fault("resumable", "the user has seen everything up to %d, and asked for more from %d", c.pos, call.Start)
	}
	var parts []*Event
	for i := range call.Responses {
		r := &call.Responses[i]
		if (r.Kind == Created) != (i == 0) {
			return c.fault("start", "response %d is of kind %d", i, r.Kind)
		}
		var v *Violation
		switch r.Kind {
		case Created:
			v = c.checkCreated(call, r)
		case Events:
			parts = append(parts, r.Events...)
			if r.Fragment {
				continue
			}
			v = c.checkEvents(parts, r)
			parts = nil
		case Progress:
			v = c.checkProgress(r)
		case Compacted:
			v = c.checkCompacted(call, i)
		default:
			v = c.fault("floor", "canceled for no reason, or this: %q", r.Reason)
		}
		if v != nil {
			return v
		}
	}
	return nil
}

func (c *watchChecker) checkCreated(call *WatchCall, r *WatchResponse) *Violation {
	known := call.Known
	if call.Start > 0 { // the revision is not the start then, but must not be below what the client has seen
		known = min(known, call.Start-1)
	}
	if r.Revision < known {
		return c.fault("start", "created at %d, after %d was answered", r.Revision, known)
	}
	if !c.begun {
		c.moveTo(r.Revision)
		c.begun = true
	}
	return nil
}

func (c *watchChecker) checkCompacted(call *WatchCall, i int) *Violation {
	r := &call.Responses[i]
	switch {
	case i != len(call.Responses)-1 || i != 1 && !r.Recovered:
		return c.fault("floor", "canceled at %d by compaction as response %d of %d", c.pos, i+1, len(call.Responses))
	case call.Start == 0 && !r.Recovered, call.Start >= r.Compact, r.Compact > r.Floor:
		return c.fault("floor", "from %d on canceled by compaction at %d; at most %d was asked for", call.Start, r.Compact, r.Floor)
	case r.Revision != 0 || r.Reason != "":
		return c.fault("floor", "canceled by compaction with revision %d and reason %q", r.Revision, r.Reason)
	}
	c.compacted = true
	return nil
}

func (c *watchChecker) checkProgress(r *WatchResponse) *Violation {
	if r.Revision < c.pos {
		return c.fault("bookmarkable", "progress at %d, after %d was seen", r.Revision, c.pos)
	}
	if c.next < len(c.want) && c.t.events[c.want[c.next]].Mod <= r.Revision {
		return c.fault("bookmarkable", "progress at %d, but %v has not come", r.Revision, &c.t.events[c.want[c.next]])
	}
	c.pos = r.Revision
	return nil
}

func (c *watchChecker) checkEvents(got []*Event, r *WatchResponse) *Violation {
	if len(got) == 0 {
		return c.fault("exact", "a fragmented response without events")
	}
	last := got[len(got)-1].Mod
	if r.Revision < last {
		return c.fault("exact", "header %d below an event of %d", r.Revision, last)
	}
	for i, e := range got {
		if v := c.checkPlace(got, i); v != nil {
			return v
		}
		want := &c.t.events[c.want[c.next]]
		if e.KV != want.KV || e.Deleted != want.Deleted {
			return c.fault("exact", "%v instead of %v", e, want)
		}
		if v := c.checkPrevious(e, want, r.Floor); v != nil {
			return v
		}
		c.next++
	}
	if c.next < len(c.want) && c.t.events[c.want[c.next]].Mod == last {
		return c.fault("atomic", "a response ends in the middle of revision %d, before %v", last, &c.t.events[c.want[c.next]])
	}
	c.pos = last
	return nil
}

// checkPlace checks that an event is the next one in order.
func (c *watchChecker) checkPlace(got []*Event, i int) *Violation {
	e := got[i]
	if c.next < len(c.want) {
		if want := &c.t.events[c.want[c.next]]; e.Key == want.Key && e.Mod == want.Mod {
			return nil
		}
	}
	place, known := c.t.at[versionID{e.Key, e.Mod}]
	due, wanted := slices.BinarySearch(c.want, place)
	switch {
	case !known || !wanted:
		return c.fault("exact", "%v did not happen, or is not what was asked for", e)
	case due < c.next:
		return c.fault("unique", "%v comes again, or at or below position %d", e, c.pos)
	}
	missing := &c.t.events[c.want[c.next]]
	for _, later := range got[i:] {
		if later.Key == missing.Key && later.Mod == missing.Mod {
			return c.fault("ordered", "%v comes before %v", e, missing)
		}
	}
	return c.fault("reliable", "%v comes, and %v did not; position %d", e, missing, c.pos)
}

func (c *watchChecker) checkPrevious(got, want *Event, floor int64) *Violation {
	switch {
	case !c.w.PrevKV || want.Prev == nil:
		if got.Prev != nil {
			return c.fault("exact", "%v has a previous version, %v, where none belongs", got, got.Prev)
		}
	case got.Prev == nil:
		if got.Mod > floor { // as in etcd, a compaction may have removed it
			return c.fault("exact", "%v has no previous version; compacted at most at %d", got, floor)
		}
	case *got.Prev != *want.Prev:
		return c.fault("exact", "%v has the previous version %v instead of %v", got, got.Prev, want.Prev)
	}
	return nil
}

func (e *Event) String() string {
	if e.Deleted {
		return fmt.Sprintf("deletion of %s at %d", e.Key, e.Mod)
	}
	return fmt.Sprintf("%s=%s at %d (created %d, version %d)", e.Key, e.Value, e.Mod, e.Create, e.Version)
}

// CheckTimeline compares a timeline with the answers to clients. Every acknowledged change has to be in it,
// at its revision and with no other change there. Every value has to come from an operation. Create revisions
// and versions have to count correctly.
func CheckTimeline(t *Timeline, ops []Op) (found []Violation) {
	report := func(format string, args ...any) {
		if len(found) < violationsMax {
			found = append(found, Violation{Rule: "timeline", Text: fmt.Sprintf(format, args...)})
		}
	}
	acked, writers := map[int64]*Op{}, map[string]*Op{}
	for i := range ops {
		o := &ops[i]
		if o.Kind == Read || o.Outcome == Failed {
			continue
		}
		for _, kv := range append([]KV{{Key: o.Key, Value: o.Value}}, o.More...) {
			if kv.Value != "" {
				writers[kv.Value] = o
			}
		}
		if o.mutates() {
			acked[o.Revision] = o
			for _, kv := range append([]KV{{Key: o.Key, Value: o.Value}}, o.More...) {
				if at, ok := t.at[versionID{kv.Key, o.Revision}]; o.Kind != Delete && (!ok || t.events[at].Value != kv.Value) {
					report("%s=%s of revision %d is not there", kv.Key, kv.Value, o.Revision)
				}
			}
		}
	}
	for i := range t.events {
		e := &t.events[i]
		o := acked[e.Mod]
		switch {
		case e.Deleted && o != nil && !o.deletes(e.Key):
			report("%v is not what was answered: %+v", e, *o)
		case !e.Deleted && writers[e.Value] == nil:
			report("nobody wrote %v", e)
		case !e.Deleted && o != nil && writers[e.Value] != o:
			report("%v is not what was answered: %+v", e, *o)
		}
		if v := e.counts(); v != "" {
			report("%v: %s", e, v)
		}
		if i > 0 && cmp.Compare(t.events[i-1].Mod, e.Mod) > 0 {
			report("%v comes after %v", e, &t.events[i-1])
		}
	}
	return found
}

// counts checks create revision and version, which follow from the previous version. It returns the error as
// text.
func (e *Event) counts() string {
	switch {
	case e.Deleted && e.Prev == nil:
		return "deletes nothing"
	case e.Deleted:
		return ""
	case e.Prev == nil && (e.Create != e.Mod || e.Version != 1),
		e.Prev != nil && (e.Create != e.Prev.Create || e.Version != e.Prev.Version+1):
		return fmt.Sprintf("after %v", e.Prev)
	}
	return ""
}
