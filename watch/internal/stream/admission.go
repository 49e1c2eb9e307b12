package stream

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
)

// A response that the transport has cannot be evicted, so a large one needs memory from the broker (budget.Response).
// Without it, the stream sends a small part of the response. If even the first revision is large, the watcher is rewound,
// and waits in the broker's line as a position, while the stream's other watchers continue.
//
// Until they have handled the first response of a replay, some clients would resume from the header of "created", and
// silently skip the replay. That response may wait in a client's buffers behind any number of others, and is discarded
// when the call fails. Nothing tells the node when it has been handled. So a stream owes a replay for the rest of its
// life, and the transport is slow to end it.

// errNoMemory says that a response has to wait for the broker.
var errNoMemory = errors.New("no memory for the response")

const (
	// slowAfter is how long a client may take for a large response before its next one counts as slow.
	slowAfter = time.Second
	// clientBufferBytes is about how much a client takes without reading. Until then, it is unknown whether it is slow.
	clientBufferBytes = 4 << 20
	// reservedFor is how long memory stays reserved for a rewound watcher, which has to read its events again.
	reservedFor = 10 * time.Second
)

// admission is what a stream's sender knows about its large responses.
type admission struct {
	party   budget.Party
	handoff *budget.Handoff
	wasSlow bool // the last one took longer than slowAfter
	// replayedBytes is the history that the client has taken since it last asked for a replay.
	replayedBytes atomic.Int64
	replayAsked   atomic.Int64 // when that was, in Unix seconds
}

// waitList has rewound watchers that wait for memory. While it is not empty, a goroutine gives them their turns.
type waitList struct {
	watchers []unadmitted       // the first has the turn
	endTurn  context.CancelFunc // nil before the first turn
	reserved *budget.Response   // for the first, or nil
}

// unadmitted is a rewound watcher, with the size of its next response.
type unadmitted struct {
	c         CatchUp
	bytes     int64
	requested time.Time
}

func (u unadmitted) endIfCanceledLocked() (canceled bool) {
	canceled = u.c.Watcher().state >= dead
	if canceled {
		u.c.Done()
	}
	return canceled
}

// isSlow reports whether an item's client may keep its memory for long.
func (a *admission) isSlow(it *item) bool {
	startsReplay := it.replays() && a.replayedBytes.Load() < clientBufferBytes
	return startsReplay || a.wasSlow
}

// requested returns the time for budget.Response.Reserve. Replays that were requested together may be read far apart.
func (a *admission) requested(it *item) time.Time {
	if it.replays() {
		return time.Unix(a.replayAsked.Load(), 0)
	}
	return time.Now()
}

func (st *Stream) newMemory(slow bool) *budget.Response {
	return st.srv.cfg.Memory.NewResponse(st.admission.party, st.admission.handoff, slow)
}

// awaitMemory drops an item and all later ones of its watcher, until there is memory for a response of that size.
func (st *Stream) awaitMemory(it *item, bytes int64) {
	slow := st.admission.isSlow(it)
	requested := st.admission.requested(it)
	f := st.rewind(it.w, it.first())
	if f.next == nil {
		return
	}
	st.srv.cfg.Metrics.Evictions.Inc()
	c := f.handOver()
	c.Watcher().SetState(behind)
	st.mu.Lock()
	defer st.mu.Unlock()
	l := &st.mu.waitingPrompt
	if slow {
		l = &st.mu.waitingSlow
	}
	if n := len(l.watchers); n > 1 && n == cap(l.watchers) {
		kept := slices.DeleteFunc(l.watchers[1:], unadmitted.endIfCanceledLocked)
		l.watchers = l.watchers[:1+len(kept)]
	}
	l.watchers = append(l.watchers, unadmitted{c: c, bytes: bytes, requested: requested})
	if len(l.watchers) == 1 {
		go func() {
			for st.giveTurn(l, st.newMemory(slow)) {
			}
		}()
	}
}

// giveTurn reserves memory for the first watcher of a list, and resumes it. It reports whether more are waiting.
func (st *Stream) giveTurn(l *waitList, memory *budget.Response) (more bool) {
	ctx, endTurn := context.WithCancel(st.ctx)
	defer endTurn()
	st.mu.Lock()
	u := l.watchers[0]
	l.endTurn = endTurn
	if u.c.Watcher().state >= dead {
		endTurn()
	}
	st.mu.Unlock()
	_ = memory.Reserve(ctx, u.bytes, u.requested) // it fails only if the watcher is canceled, and then Schedule ends the catch-up
	st.mu.Lock()
	l.reserved = memory
	st.mu.Unlock()
	u.c.Schedule()
	clock.Sleep(ctx, reservedFor)
	st.mu.Lock()
	defer st.mu.Unlock()
	l.reserved.Release()
	l.reserved = nil
	l.watchers = slices.Delete(l.watchers, 0, 1)
	return len(l.watchers) > 0
}

// endTurnLocked ends the turn of a watcher that has events again, or is canceled. It returns its reservation, or nil.
func (st *Stream) endTurnLocked(w *Watcher) (memory *budget.Response) {
	for _, l := range [...]*waitList{&st.mu.waitingPrompt, &st.mu.waitingSlow} {
		if l.endTurn != nil && len(l.watchers) > 0 && l.watchers[0].c.Watcher().id == w.id {
			l.endTurn()
			memory = cmp.Or(memory, l.reserved)
			l.reserved = nil
		}
	}
	return memory
}

// owes implements budget.Handoff.Owes.
func (st *Stream) owes() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, w := range st.mu.watchers {
		if w.awaitsReplayLocked() {
			return true
		}
	}
	return st.mu.replayed
}

// awaitsReplayLocked reports whether events from before the watcher's creation may have yet to be queued.
func (w *Watcher) awaitsReplayLocked() bool { return w.positionLocked() < w.created }
