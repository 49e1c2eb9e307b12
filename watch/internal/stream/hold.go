package stream

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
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
//	                                     └───── after HoldMax ───────► canceled, with the reason
//
// The client gets no responses for a held watcher, and no progress notification for the whole stream. The watcher stays
// where it is until it has an event. Then it leaves the fan-in's set, as if its stream were full. What was queued for
// it is dropped when its turn comes. If it is permitted again after that, another watcher takes its place, and reads
// from storage what was dropped.

// If the client has to identify itself anew, for example because its user has another password, the call ends
// instead. etcd's client then begins another one, with a new token, and resumes its watches.

// ErrUnidentified ends such a call.
var ErrUnidentified = status.Error(codes.Unavailable, "pontoon: the client must authenticate again")

// unidentified reports whether a refusal is not about the keys, but about the client's identity.
func unidentified(refusal error) bool {
	return errors.Is(refusal, rpctypes.ErrGRPCInvalidAuthToken) ||
		errors.Is(refusal, rpctypes.ErrGRPCAuthOldRevision) || errors.Is(refusal, rpctypes.ErrGRPCUserEmpty)
}

// watches reports whether the stream has watchers. Its client was identified when it created them.
func (st *Stream) watches() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return len(st.mu.watchers) > 0
}

// identified returns the context in which a stream with watchers is authorized. gRPC cannot renew the token of
// an open stream, and etcd's grpc-proxy, which has no password, cannot open another.
func (st *Stream) identified() context.Context { return st.client.Context() }

// HoldMax is how long a watcher is held before it is canceled. So if a permission is taken away and given
// again, for example because a role is replaced, the client does not notice.
const HoldMax = 5 * time.Second

// hold says why a watcher is held.
type hold struct {
	reason error
	since  time.Time
	lost   ids.Revision // the first revision that was dropped; 0: none was
	c      CatchUp      // the catch-up that waits for the hold to end, or nil
}

// permissions are what is known of the permissions of a stream's client. Its mutex is taken before any other.
type permissions struct {
	sync.Mutex
	// access is the permissions against which all watchers were checked. It is nil if they were not all checked against
	// the same ones.
	access Access
}

// PermissionsChanged implements the method of watch.Hub.
func (srv *Server) PermissionsChanged() {
	r := &recheck{now: time.Now(), watchers: make([]*Watcher, 0, ChunkMax)}
	srv.Each(r.stream)
	if r.held {
		srv.cfg.After(HoldMax, func() { srv.Each((*Stream).endHolds) })
	}
}

// errFailed says that the sender has stopped waiting, because Stream.failed has an error.
var errFailed = errors.New("the stream has failed")

// awaitPermissions waits until the holds are recent enough to send some events. A node that was unreachable during a
// revocation can get later events from its replicas before it learns of the revocation.
func (st *Stream) awaitPermissions(events []*event.Released) error {
	await := st.srv.cfg.AwaitPermissions
	if len(events) == 0 {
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
func (srv *Server) guarded() bool { return srv.cfg.Guard.On() }

// admit adds a watcher to the stream, or returns the reason for rejecting it. It checks the permissions again, because
// they may have changed since the guard was asked. For a later change, PermissionsChanged finds the watcher.
func (st *Stream) admit(w *Watcher, key, end []byte) (refusal string) {
	st.permissions.Lock()
	defer st.permissions.Unlock()
	access := st.client.Access()
	if err := access.Permit(key, end); err != nil {
		return err.Error()
	}
	if access != st.permissions.access {
		st.permissions.access = nil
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
	watchers []*Watcher // a reusable buffer, like the fields below
	refusals []error
	key, end []byte
}

// stream checks the watchers of a stream. If the client's permissions are still the same, it checks none.
func (r *recheck) stream(st *Stream) {
	st.permissions.Lock()
	defer st.permissions.Unlock()
	access := st.client.Access()
	if access == st.permissions.access {
		return
	}
	st.inChunks(r.watchers, func(watchers []*Watcher) {
		refused := false
		r.refusals = r.refusals[:0]
		for _, w := range watchers {
			r.key = append(r.key[:0], w.Key[1:]...)
			err := access.Permit(r.key, w.rangeEnd(&r.end))
			r.refusals = append(r.refusals, err)
			refused = refused || err != nil
			if errors.Is(err, namespace.ErrChanged) {
				st.Fail(namespace.ErrWatchesEnded)
			}
		}
		r.held = st.apply(watchers, r.refusals, refused, r.now) || r.held
	})
	st.permissions.access = access
}

// ChunkMax is how many watchers are collected at a time, under their stream's lock.
const ChunkMax = 1000

// inChunks calls f with all watchers, up to the capacity of buf at a time. The stream is not locked during f, so its
// watchers may change meanwhile.
func (st *Stream) inChunks(buf []*Watcher, f func([]*Watcher)) {
	st.mu.Lock()
	for _, w := range st.mu.watchers {
		buf = append(buf, w)
		if len(buf) == cap(buf) {
			st.mu.Unlock()
			f(buf)
			buf = buf[:0]
			st.mu.Lock()
		}
	}
	st.mu.Unlock()
	f(buf)
}

// rangeEnd returns the end of the watcher's span as in a request. buf is reused.
func (w *Watcher) rangeEnd(buf *[]byte) []byte {
	switch w.End {
	case "":
		return nil
	case string(ids.UserSpace.End):
		*buf = append((*buf)[:0], 0)
	default:
		*buf = append((*buf)[:0], w.End[1:]...)
	}
	return *buf
}

// apply holds the watchers with a refusal, and frees the others. It reports whether some are held that were
// not before.
func (st *Stream) apply(watchers []*Watcher, refusals []error, refused bool, now time.Time) (held bool) {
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
		st.WakeUp()
	}
	for _, f := range free {
		f.resume()
	}
	return held
}

// freed is a watcher that was held and is permitted again, or that is rewound.
type freed struct {
	w    *Watcher
	next *Watcher // replaces w if some of its events were dropped
	m    FanIn    // the fan-in of next
	c    CatchUp  // the catch-up of w, if next replaces w
}

// endHoldLocked ends a watcher's hold and returns it, or nil if the watcher was not held.
func (st *Stream) endHoldLocked(w *Watcher) *hold {
	r := w.hold
	if r != nil {
		w.hold = nil
		st.mu.held--
	}
	return r
}

func (st *Stream) freeLocked(w *Watcher) freed {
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
func (st *Stream) rewindLocked(w *Watcher, from ids.Revision) freed {
	// Responses still queued for w must not overtake the dropped ones. Replacing w with a new watcher discards them.
	next := st.srv.cfg.Ordering.NewWatcher(w)
	next.st = st
	next.id = w.id
	next.Key, next.End = w.Key, w.End
	next.Start = w.Start
	next.created = w.created
	next.lagging = w.lagging
	next.Flags = w.Flags
	next.due = true
	next.m = w.m
	next.Pos.Store(int64(from) - 1)
	w.state, w.m = gone, nil
	st.mu.watchers[w.id] = next
	return freed{w: w, next: next, m: next.m}
}

func (f *freed) resume() {
	if f.next != nil {
		f.handOver().Schedule()
	}
}

// handOver takes w out of its fan-in, and returns the catch-up of next.
func (f *freed) handOver() CatchUp {
	c := f.w.st.srv.cfg.Ordering.Replace(f.m, f.w, f.next)
	if f.c != nil {
		f.c.Done()
	}
	return c
}

// endHolds ends the watches that were held for HoldMax.
func (st *Stream) endHolds() {
	for _, w := range st.expiredHolds() {
		st.revoke(w)
	}
}

func (st *Stream) expiredHolds() (expired []*Watcher) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.mu.held == 0 {
		return nil
	}
	for _, w := range st.mu.watchers {
		if w.hold != nil && time.Since(w.hold.since) >= HoldMax {
			expired = append(expired, w)
		}
	}
	return expired
}

// revoke cancels a watcher that is held.
func (st *Stream) revoke(w *Watcher) {
	resp := &pb.WatchResponse{Header: st.headerNow(), WatchId: w.id, Canceled: true}
	st.mu.Lock()
	r := w.hold
	if r == nil || time.Since(r.since) < HoldMax {
		st.mu.Unlock()
		return // permitted again, or canceled by the client
	}
	if unidentified(r.reason) {
		st.mu.Unlock()
		st.Fail(ErrUnidentified)
		return
	}
	resp.CancelReason = r.reason.Error()
	st.removeLocked(w)
	st.queueLocked(item{resp: resp})
	st.mu.Unlock()
	st.srv.removed(w, r)
}

// removeLocked removes a canceled watcher. The caller calls removed next, without the lock.
func (st *Stream) removeLocked(w *Watcher) *hold {
	st.mu.replayed = st.mu.replayed || w.awaitsReplayLocked()
	r := st.endHoldLocked(w)
	w.state = gone
	if r != nil {
		w.state = revoked
	}
	st.endTurnLocked(w).Release()
	delete(st.mu.watchers, w.id)
	st.memory.Count(-w.memory())
	return r
}

func (srv *Server) removed(w *Watcher, r *hold) {
	if r != nil && r.c != nil {
		r.c.Done()
	}
	srv.cfg.Metrics.Watchers.Dec()
	srv.cfg.Ordering.Detach(w)
}

// ErrCut ends a call whose client has only a part of a revision and may not have the rest. etcd's client
// would drop the events of all other watchers until the rest comes. So they have to continue on another call.
var ErrCut = status.Error(codes.Unavailable, "pontoon: permission was revoked for the rest of a revision")

// awaitRest waits until the rest of a revision may be sent, after a part of it was.
func (st *Stream) awaitRest(w *Watcher) error {
	for {
		st.mu.Lock()
		held, over := w.hold != nil, w.state == revoked
		st.mu.Unlock()
		switch {
		case over:
			return ErrCut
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
