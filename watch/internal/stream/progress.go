package stream

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// ProgressIntervalMin is etcd's minimum.
const ProgressIntervalMin = 100 * time.Millisecond

// roundsMax bounds the progress requests of a stream that are under way. More are dropped, as etcd drops
// requests that come at the wrong time.
const roundsMax = 64

// allWatchers is the watch id of a response for no watcher, or for all of them.
const allWatchers = -1

// jittered spreads the notifications of watchers that were created together.
func jittered(d time.Duration) time.Duration { return d + rand.N(d/10) }

// round is a progress notification under way. A client takes it to mean that it has everything up to a
// revision. So the frontiers of the fan-ins concerned have to reach that revision first.
type round struct {
	to     ids.Revision
	manual bool       // for all watchers of the stream
	ws     []*Watcher // the watchers concerned, if not manual
	asked  map[FanIn]ids.Revision
	again  bool // events above to were sent meanwhile, so it was tried again
	// follows is set if the client is waiting for progress (see Follow). Such a round skips the watchers that
	// already know its revision.
	follows bool
}

func (r *round) ask(m FanIn, to ids.Revision, wants map[FanIn]ids.Revision) {
	if r.asked[m] < to {
		if r.asked == nil {
			r.asked = map[FanIn]ids.Revision{}
		}
		r.asked[m], wants[m] = to, max(wants[m], to)
	}
}

// requestProgress begins a round for the whole stream. It does so only if the stream's present state allows
// an answer. Watchers that the client creates or cancels next make no difference. In any case, a client that keeps
// asking is waiting for progress, so its stream follows the revision for a while.
func (st *Stream) requestProgress(current ids.Revision) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.mu.demand.KeepsAsking(current) {
		st.srv.cfg.Followers.Requested(st, st.notifiableLocked())
	}
	if len(st.mu.watchers) == 0 || len(st.mu.rounds) >= roundsMax {
		return
	}
	for _, w := range st.mu.watchers {
		if w.Start > current || w.state != Synced && w.state != Joining {
			return
		}
	}
	st.mu.rounds = append(st.mu.rounds, &round{to: current, manual: true})
	st.WakeUp()
}

// notifiableLocked counts the watchers that have requested progress notifications.
func (st *Stream) notifiableLocked() (n int) {
	for _, w := range st.mu.watchers {
		if w.Flags&ProgressNotify != 0 {
			n++
		}
	}
	return n
}

// Follow implements follow.Stream. It begins a round for the synchronized watchers that have requested notifications.
// A watcher is in one such round at a time. That bounds the rounds of a client that does not read, and a watcher whose
// range is unavailable does not delay the others.
func (st *Stream) Follow(current ids.Revision) (watchers int) {
	st.mu.Lock()
	defer st.mu.Unlock()
	waiting := map[*Watcher]bool{}
	for _, r := range st.mu.rounds {
		for _, w := range r.ws {
			waiting[w] = true
		}
	}
	r := &round{to: current, follows: true}
	for _, w := range st.mu.watchers {
		accepts := w.Flags&ProgressNotify != 0 && w.state == Synced
		if accepts && w.notified < current && !waiting[w] {
			r.ws = append(r.ws, w)
		}
	}
	// These rounds leave half of the limit to progress requests.
	if len(r.ws) > 0 && len(st.mu.rounds) < roundsMax/2 {
		st.mu.rounds = append(st.mu.rounds, r)
		st.WakeUp()
	}
	return st.notifiableLocked()
}

// tick begins a round for the watchers that requested notifications and were sent nothing since the last
// tick.
func (st *Stream) tick() {
	st.mu.Lock()
	defer st.mu.Unlock()
	r := &round{to: st.srv.cfg.Source.Current()}
	for _, w := range st.mu.watchers {
		if w.Flags&ProgressNotify == 0 {
			continue
		}
		if w.due && w.state == Synced {
			r.ws = append(r.ws, w)
		}
		w.due = true
	}
	st.mu.rounds = slices.DeleteFunc(st.mu.rounds, func(r *round) bool { return !r.manual })
	if len(r.ws) > 0 {
		st.mu.rounds = append(st.mu.rounds, r)
		st.WakeUp()
	}
}

// Turn does the sender's work besides sending: it continues rounds and catch-ups.
func (st *Stream) Turn() {
	wants := map[FanIn]ids.Revision{}
	st.mu.Lock()
	if len(st.mu.rounds) == 0 && len(st.mu.behind) == 0 {
		st.mu.Unlock()
		return
	}
	st.mu.rounds = slices.DeleteFunc(st.mu.rounds, func(r *round) bool {
		if r.manual {
			return st.manualLocked(r, wants)
		}
		return st.periodicLocked(r, wants)
	})
	resume := st.resumeLocked()
	st.mu.Unlock()
	resumeAll(resume)
	for m, to := range wants {
		m.Resolve(to, st)
	}
}

// manualLocked reports whether a round is over. It is over when its answer is queued. It also ends, without
// an answer, if a watcher is not synchronized or starts in the future. The round waits for watchers that were
// just created.
func (st *Stream) manualLocked(r *round, wants map[FanIn]ids.Revision) (over bool) {
	if st.mu.held > 0 {
		return true
	}
	wait := false
	for _, w := range st.mu.watchers {
		switch w.state {
		case dead, Catching, behind:
			return true
		case Joining:
			wait = true
		}
		if w.Start > r.to {
			return true
		}
		r.to = max(r.to, ids.Revision(w.Pos.Load()))
	}
	if len(st.mu.watchers) == 0 {
		return true
	}
	if wait {
		return false
	}
	low := ids.Revision(math.MaxInt64)
	for _, w := range st.mu.watchers {
		to, ok := w.m.DeliveredUpTo(w, r.to)
		if low = min(low, w.m.Frontier()); !ok {
			r.ask(w.m, to, wants)
			wait = true
		}
	}
	switch {
	case wait:
		return false
	case low >= st.mu.last:
		st.notifyLocked(nil, low)
		return true
	case !r.again:
		// A client takes it as the position of every watcher. So it must not be below anything that one of
		// them was sent.
		r.again, r.to = true, st.mu.last
		return st.manualLocked(r, wants)
	}
	// Events keep coming, so each watcher gets its own notification.
	for _, w := range st.mu.watchers {
		st.notifyLocked(w, w.m.Frontier())
	}
	return true
}

// periodicLocked notifies the watchers whose fan-in has reached the revision. It reports whether none is
// left.
func (st *Stream) periodicLocked(r *round, wants map[FanIn]ids.Revision) (over bool) {
	r.ws = slices.DeleteFunc(r.ws, func(w *Watcher) bool {
		if w.state == Joining || w.state == Catching {
			return false // the round itself may have sent it on a detour
		}
		if w.state != Synced || w.Start > r.to || w.hold != nil {
			return true
		}
		if r.follows && w.notified >= r.to {
			return true
		}
		to, ok := w.m.DeliveredUpTo(w, r.to)
		switch {
		case ok:
			st.notifyLocked(w, to) // not the frontier, which may rise meanwhile
			return true
		}
		r.ask(w.m, to, wants)
		return false
	})
	return len(r.ws) == 0
}

// notifyLocked queues the progress of a watcher, or of all if w is nil.
func (st *Stream) notifyLocked(w *Watcher, at ids.Revision) {
	st.mu.last = max(st.mu.last, at)
	it := item{w: w, resp: &pb.WatchResponse{Header: st.headerAt(at), WatchId: allWatchers}}
	if w != nil {
		it.resp.WatchId = w.id
		w.notified = at
	} else {
		it.all, it.holds = true, st.mu.holds
		for _, w := range st.mu.watchers {
			w.notified = at
		}
	}
	st.queueLocked(it)
}
