package stream

import (
	"context"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The flags of a watcher.
const (
	NoPut uint8 = 1 << iota
	NoDelete
	PrevKV
	Fragment
	ProgressNotify
	atTenantFloor // it starts at the floor of its client's tenant
)

// State says what holds a watcher.
type State uint8

// The states of a watcher.
const (
	Joining  State = iota // new, moved or caught up: waits for its fan-in
	Catching              // reads history, or waits for a worker that reads it
	behind                // its stream is full
	Synced                // in its fan-in's set
	dead                  // canceled by compaction; keeps its id until the client cancels it
	gone                  // canceled, or its stream is over
	revoked               // canceled while it was held: see hold.go
)

// Watcher is one watch of a client. There may be 100,000 of them, so each field counts.
type Watcher struct {
	// Member belongs to the Ordering, which sets it in NewWatcher.
	Member any

	// These are set at creation. Key and End are addressed. End is empty if only the one key is watched.
	st       *Stream
	Key, End string
	id       int64
	Start    ids.Revision // the revision that the client requested

	// Pos is the watcher's position: everything at or below it is queued or filtered out. While the watcher is synced,
	// so is everything up to the fan-in's frontier. The owner of the watcher's CatchUp writes Pos. While the watcher is
	// synced, it is written under the fan-in's mu.
	Pos atomic.Int64

	m    FanIn // guarded by st.mu; nil once detached
	hold *hold // guarded by st.mu; nil unless the watcher is held

	created  ids.Revision // the header of the response "created"; written under st.mu, before it has events
	notified ids.Revision // guarded by st.mu: the revision of its last progress notification

	extraWait atomic.Int32 // milliseconds that are added to FetchWaitMs

	queued int32  // guarded by st.mu: its unsent items with events
	turn   uint32 // guarded by st.mu: streamState.turns when the last of them was queued

	Flags  uint8
	state  State // guarded by st.mu
	due    bool  // guarded by st.mu: send a progress notification at the next tick
	cutOff bool  // guarded by st.mu: it is dead, and its queued responses are dropped
	sent   rate  // the rate of events sent; guarded by st.mu

	lagging bool // guarded by st.mu: its stream was full, and it has not been synced since
}

// Span returns the addressed keys that are watched.
func (w *Watcher) Span() ids.Span {
	start := []byte(w.Key)
	if w.End == "" {
		return ids.Span{Start: start, End: ids.Next(start)}
	}
	return ids.Span{Start: start, End: []byte(w.End)}
}

// Covers reports whether the watcher's span contains an addressed key.
func (w *Watcher) Covers(key []byte) bool {
	if w.End == "" {
		return string(key) == w.Key
	}
	return string(key) >= w.Key && string(key) < w.End
}

// Wants reports whether the watcher needs an event of its span.
func (w *Watcher) Wants(ev *event.Event) bool {
	if int64(ev.Rev) <= w.Pos.Load() {
		return false
	}
	if ev.Tombstone {
		return w.Flags&NoDelete == 0
	}
	return w.Flags&NoPut == 0
}

// StartsAtFloor reports whether an event is at the compaction revision, and the watcher asked to start there. As in
// etcd, it then sees only what the compaction leaves. A watcher that a compaction has overtaken gets everything, or is
// canceled.
func (w *Watcher) StartsAtFloor(ev *event.Event, floor ids.Revision) bool {
	return ev.Rev == w.Start && (w.Start == floor || w.Flags&atTenantFloor != 0)
}

// positionLocked returns the revision up to which the watcher's events are queued or filtered out.
func (w *Watcher) positionLocked() ids.Revision {
	pos := ids.Revision(w.Pos.Load())
	if w.state == Synced && w.m != nil {
		return max(pos, w.m.Frontier())
	}
	return pos
}

// Party returns the party of the watcher's client.
func (w *Watcher) Party() budget.Party { return w.st.admission.party }

// Context returns the context that identifies the watcher's client.
func (w *Watcher) Context() context.Context { return w.st.identified() }

// SetState sets the state of a watcher. It returns false if the watcher is gone or dead.
func (w *Watcher) SetState(s State) bool {
	st := w.st
	st.mu.Lock()
	defer st.mu.Unlock()
	if w.state >= dead {
		return false
	}
	w.state = s
	if s == Synced {
		w.lagging = false
	}
	if len(st.mu.rounds) > 0 {
		st.WakeUp()
	}
	return true
}

// FanIn returns the watcher's fan-in, or nil if it has none yet or has left it.
func (w *Watcher) FanIn() FanIn {
	st := w.st
	st.mu.Lock()
	defer st.mu.Unlock()
	return w.m
}

// Move assigns a watcher to another fan-in. It returns false if the watcher is gone.
func (w *Watcher) Move(m FanIn) (old FanIn, ok bool) {
	st := w.st
	st.mu.Lock()
	defer st.mu.Unlock()
	if w.state >= dead {
		return nil, false
	}
	old, w.m = w.m, m
	return old, true
}

// Unassign takes the watcher from its fan-in, and returns that, or nil.
func (w *Watcher) Unassign() FanIn {
	st := w.st
	st.mu.Lock()
	defer st.mu.Unlock()
	m := w.m
	w.m = nil
	return m
}

// FallBehind keeps the watcher's catch-up until the stream has space again.
func (w *Watcher) FallBehind(c CatchUp) {
	st := w.st
	st.mu.Lock()
	if w.state >= dead || st.mu.closed {
		st.mu.Unlock()
		c.Done()
		return
	}
	w.state = behind
	if w.hold != nil {
		c.Forget()
		w.hold.c = c
		st.mu.Unlock()
		return
	}
	w.lagging = true
	st.mu.behind = append(st.mu.behind, c)
	st.mu.Unlock()
	st.WakeUp()
}

// Compact cancels a watcher whose history is gone.
func (w *Watcher) Compact(floor ids.Revision) {
	st := w.st
	st.cancelBelow(w, floor, "")
}

// cancelBelow cancels a watcher that cannot get the events below a revision. The watcher keeps its id until the client
// cancels it.
func (st *Stream) cancelBelow(w *Watcher, floor ids.Revision, reason string) {
	resp := &pb.WatchResponse{
		Header: st.headerAt(0), WatchId: w.id, Canceled: true, CompactRevision: int64(floor), CancelReason: reason,
	}
	st.mu.Lock()
	if w.state >= dead || st.mu.closed {
		st.mu.Unlock()
		return
	}
	w.state = dead
	r := st.endHoldLocked(w)
	w.cutOff = r != nil // the hold may have dropped events, and the client may not see the rest
	st.endTurnLocked(w).Release()
	st.queueLocked(item{resp: resp})
	st.mu.Unlock()
	if r != nil && r.c != nil {
		r.c.Done()
	}
	st.srv.cfg.Ordering.Detach(w)
}
