package watch

import (
	"context"
	"errors"
	"iter"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/namespace"
	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Permissions may change while clients watch. A watcher that is not permitted any more is held:
//
//	permitted ── PermissionsChanged ──► held ── PermissionsChanged ──► permitted: it goes on without a gap
//	                                     └───── after holdMax ───────► canceled, with the reason
//
// The client gets no responses for a held watcher, and no progress notification for the whole stream. The watcher stays
// where it is until it has an event. Then it leaves the fan-in's set, as if its stream were full. What was queued for
// it is dropped when its turn comes. If it is permitted again after that, another watcher takes its place, and reads
// from storage what was dropped.

// If the client has to identify itself anew, for example because its user has another password, the call ends
// instead. etcd's client then begins another one, with a new token, and resumes its watches.

// errUnidentified ends such a call.
var errUnidentified = status.Error(codes.Unavailable, "pontoon: the client must authenticate again")

// unidentified reports whether a refusal is not about the keys, but about the client's identity.
func unidentified(refusal error) bool {
	return errors.Is(refusal, rpctypes.ErrGRPCInvalidAuthToken) ||
		errors.Is(refusal, rpctypes.ErrGRPCAuthOldRevision) || errors.Is(refusal, rpctypes.ErrGRPCUserEmpty)
}

// watches reports whether the stream has watchers. Its client was identified when it created them.
func (st *stream) watches() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return len(st.mu.watchers) > 0
}

// identified returns the context in which a stream with watchers is authorized. gRPC cannot renew the token of
// an open stream, and etcd's grpc-proxy, which has no password, cannot open another.
func (st *stream) identified() context.Context {
	if c, ok := st.client.(optional.SessionClient); ok {
		return c.Context()
	}
	return st.out.Context()
}

// holdMax is how long a watcher is held before it is canceled. So if a permission is taken away and given
// again, for example because a role is replaced, the client does not notice.
const holdMax = 5 * time.Second

// hold says why a watcher is held.
type hold struct {
	reason error
	since  time.Time
	lost   ids.Revision // the first revision that was dropped; 0: none was
	c      *catchUp     // the catch-up that waits for the hold to end, or nil
}

// permissions are what is known of the permissions of a stream's client. Its mutex is taken before any other.
type permissions struct {
	sync.Mutex
	// access is the permissions against which all watchers were checked. It is nil if they were not all checked against
	// the same ones.
	access Access
}

// permitted is the Guard of a Config that has only Permit.
type permitted struct{ permit Permit }

func (p permitted) On() bool                      { return false }
func (p permitted) Client(context.Context) Client { return nil }

func (p permitted) Permit(ctx context.Context, key, rangeEnd []byte) error {
	return p.permit(ctx, key, rangeEnd)
}

// chunkMax is how many watchers or streams are collected at a time, under a lock.
const chunkMax = 1000

// chunks calls f with all values, up to the capacity of buf at a time. mu is held while it collects them, and
// not during f. The values may be those of a map that changes meanwhile.
func chunks[T any](mu sync.Locker, all iter.Seq[T], buf []T, f func([]T)) {
	buf = buf[:0]
	mu.Lock()
	for v := range all {
		if buf = append(buf, v); len(buf) == cap(buf) {
			mu.Unlock()
			f(buf)
			buf = buf[:0]
			mu.Lock()
		}
	}
	mu.Unlock()
	f(buf)
}

// eachStream calls f for all streams, without a lock.
func (h *Hub) eachStream(f func(*stream)) {
	all := func(yield func(*stream) bool) {
		for st := range h.open.streams {
			if !yield(st) {
				return
			}
		}
	}
	chunks(&h.open, all, make([]*stream, 0, chunkMax), func(streams []*stream) {
		for _, st := range streams {
			f(st)
		}
	})
}

// PermissionsChanged asks the guard again, for all watchers. Once it has returned, nothing more is sent of
// those that are not permitted any more. A response that gRPC has already is not taken back. Call it after
// each change.
func (h *Hub) PermissionsChanged() {
	r := &recheck{now: time.Now(), watchers: make([]*watcher, 0, chunkMax)}
	h.eachStream(r.stream)
	if r.held {
		h.after(holdMax, func() { h.eachStream((*stream).endHolds) })
	}
}

// errFailed says that the sender has stopped waiting, because stream.failed has an error.
var errFailed = errors.New("the stream has failed")

// awaitPermissions waits until the holds are recent enough to send some events. A node that was unreachable during a
// revocation can get later events from its replicas before it learns of the revocation.
func (st *stream) awaitPermissions(events []*event.Released) error {
	await := st.h.cfg.AwaitPermissions
	if await == nil || len(events) == 0 {
		return nil
	}
	for try := 0; await(st.ctx, events[len(events)-1].Rev) != nil; try++ {
		if len(st.failed) > 0 {
			return errFailed
		}
		if !clock.Sleep(st.ctx, work.Backoff.Delay(try)) {
			return st.ctx.Err()
		}
	}
	return nil
}

// guarded reports whether a new watcher needs permission.
func (h *Hub) guarded() bool { return h.cfg.Guard != nil && h.cfg.Guard.On() }

// admit adds a watcher to the stream, or returns the reason for rejecting it. It checks the permissions again, because
// they may have changed since the guard was asked. For a later change, PermissionsChanged finds the watcher.
func (st *stream) admit(w *watcher, key, end []byte) (refusal string) {
	if st.client != nil {
		st.permissions.Lock()
		defer st.permissions.Unlock()
		access := st.client.Access()
		if err := access.Permit(key, end); err != nil {
			return err.Error()
		}
		if access != st.permissions.access {
			st.permissions.access = nil
		}
	}
	if !st.enlist(w) {
		return reasonDuplicateID
	}
	return ""
}

// recheck is one pass over all watchers.
type recheck struct {
	now      time.Time
	held     bool       // this pass has put some watchers on hold
	watchers []*watcher // a reusable buffer, like the fields below
	refusals []error
	key, end []byte
}

// stream checks the watchers of a stream. If the client's permissions are still the same, it checks none.
func (r *recheck) stream(st *stream) {
	if st.client == nil {
		return
	}
	st.permissions.Lock()
	defer st.permissions.Unlock()
	access := st.client.Access()
	if access == st.permissions.access {
		return
	}
	all := func(yield func(*watcher) bool) {
		for _, w := range st.mu.watchers {
			if !yield(w) {
				return
			}
		}
	}
	chunks(&st.mu, all, r.watchers, func(watchers []*watcher) {
		refused := false
		r.refusals = r.refusals[:0]
		for _, w := range watchers {
			r.key = append(r.key[:0], w.key[1:]...)
			err := access.Permit(r.key, w.rangeEnd(&r.end))
			r.refusals = append(r.refusals, err)
			refused = refused || err != nil
			if errors.Is(err, namespace.ErrChanged) {
				st.fail(namespace.ErrWatchesEnded)
			}
		}
		r.held = st.apply(watchers, r.refusals, refused, r.now) || r.held
	})
	st.permissions.access = access
}

// rangeEnd returns the end of the watcher's span as in a request. buf is reused.
func (w *watcher) rangeEnd(buf *[]byte) []byte {
	switch w.end {
	case "":
		return nil
	case string(ids.UserSpace.End):
		*buf = append((*buf)[:0], 0)
	default:
		*buf = append((*buf)[:0], w.end[1:]...)
	}
	return *buf
}

// apply holds the watchers with a refusal, and frees the others. It reports whether some are held that were
// not before.
func (st *stream) apply(watchers []*watcher, refusals []error, refused bool, now time.Time) (held bool) {
	var free []freed
	st.mu.Lock()
	if !refused && st.mu.held == 0 {
		st.mu.Unlock()
		return false
	}
	for i, w := range watchers {
		// The sender may have rewound the watcher since it was checked. Its replacement has the same id and keys, and no
		// other watcher is admitted during a recheck.
		w = st.mu.watchers[w.id]
		switch {
		case w == nil || w.state >= dead:
		case refusals[i] != nil && w.hold == nil:
			w.hold = &hold{reason: refusals[i], since: now}
			st.mu.held++
			held = true
		case refusals[i] == nil && w.hold != nil:
			free = append(free, st.freeLocked(w))
		}
	}
	if held {
		st.mu.holds++
	}
	st.mu.Unlock()
	if len(free) > 0 {
		st.wakeUp()
	}
	for _, f := range free {
		f.resume()
	}
	return held
}

// freed is a watcher that was held and is permitted again, or that is rewound.
type freed struct {
	w    *watcher
	next *watcher // replaces w if some of its events were dropped
	m    *fanIn   // the fan-in of next
	c    *catchUp // the catch-up of w, if next replaces w
}

// endHoldLocked ends a watcher's hold and returns it, or nil if the watcher was not held.
func (st *stream) endHoldLocked(w *watcher) *hold {
	r := w.hold
	if r != nil {
		w.hold = nil
		st.mu.held--
	}
	return r
}

func (st *stream) freeLocked(w *watcher) freed {
	r := st.endHoldLocked(w)
	if r.lost == 0 {
		if r.c != nil {
			st.mu.behind = append(st.mu.behind, r.c)
		}
		return freed{w: w}
	}
	f := st.rewindLocked(w, r.lost)
	f.c = r.c
	return f
}

// rewindLocked makes a watcher get its events again from a revision on. The caller continues with handOver.
func (st *stream) rewindLocked(w *watcher, from ids.Revision) freed {
	// Responses still queued for w must not overtake the dropped ones. Replacing w with a new watcher discards them.
	next := &watcher{
		st: st, key: w.key, end: w.end, id: w.id, start: w.start, flags: w.flags, due: true, m: w.m, misses: w.misses,
	}
	next.pos.Store(int64(from) - 1)
	w.state, w.m = gone, nil
	st.mu.watchers[w.id] = next
	return freed{w: w, next: next, m: next.m}
}

func (f *freed) resume() {
	if f.next != nil {
		f.handOver().schedule()
	}
}

// handOver takes w out of its fan-in, and returns the catch-up of next.
func (f *freed) handOver() *catchUp {
	h := f.m.h
	c := h.newCatchUp(f.next)
	c.goal = ids.Revision(f.next.pos.Load()) // the backlog may still have what was dropped
	h.mu.Lock()                              // w may be entering the fan-in, and next needs its membership to be complete
	defer h.mu.Unlock()
	if f.c != nil {
		f.c.done()
	}
	f.m.mu.Lock()
	f.m.mu.set.remove(f.w)
	f.m.mu.Unlock()
	return c
}

// endHolds ends the watches that were held for holdMax.
func (st *stream) endHolds() {
	all := func(yield func(*watcher) bool) {
		if st.mu.held == 0 {
			return
		}
		for _, w := range st.mu.watchers {
			if w.hold != nil && time.Since(w.hold.since) >= holdMax && !yield(w) {
				return
			}
		}
	}
	chunks(&st.mu, all, make([]*watcher, 0, chunkMax), func(watchers []*watcher) {
		for _, w := range watchers {
			st.revoke(w)
		}
	})
}

// revoke cancels a watcher that is held.
func (st *stream) revoke(w *watcher) {
	resp := &pb.WatchResponse{Header: st.headerNow(), WatchId: w.id, Canceled: true}
	st.mu.Lock()
	r := w.hold
	if r == nil || time.Since(r.since) < holdMax {
		st.mu.Unlock()
		return // permitted again, or canceled by the client
	}
	if unidentified(r.reason) {
		st.mu.Unlock()
		st.fail(errUnidentified)
		return
	}
	resp.CancelReason = r.reason.Error()
	st.removeLocked(w)
	st.queueLocked(item{resp: resp})
	st.mu.Unlock()
	st.h.removed(w, r)
}

// removeLocked removes a canceled watcher. The caller calls removed next, without the lock.
func (st *stream) removeLocked(w *watcher) *hold {
	r := st.endHoldLocked(w)
	w.state = gone
	if r != nil {
		w.state = revoked
	}
	delete(st.mu.watchers, w.id)
	st.memory.Count(-w.memory())
	return r
}

func (h *Hub) removed(w *watcher, r *hold) {
	if r != nil && r.c != nil {
		r.c.done()
	}
	h.metrics.watchers.Dec()
	h.detach(w)
}

// errCut ends a call whose client has only a part of a revision and may not have the rest. etcd's client
// would drop the events of all other watchers until the rest comes. So they have to continue on another call.
var errCut = status.Error(codes.Unavailable, "pontoon: permission was revoked for the rest of a revision")

// awaitRest waits until the rest of a revision may be sent, after a part of it was.
func (st *stream) awaitRest(w *watcher) error {
	for {
		st.mu.Lock()
		held, over := w.hold != nil, w.state == revoked
		st.mu.Unlock()
		switch {
		case over:
			return errCut
		case !held:
			return nil
		}
		select {
		case <-st.wake: // taking this wake-up is safe: the sender checks all its work afterwards
		case <-st.ctx.Done():
			return st.ctx.Err()
		}
	}
}
