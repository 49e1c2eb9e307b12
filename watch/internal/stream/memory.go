package stream

import (
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// watcherBytes is the memory of a watcher besides its keys: its struct, its entries in the maps of its stream
// and its fan-in, and its catch-up.
const watcherBytes = 640

// ReasonNoMemory rejects or evicts a watcher. Adoptions match on "no memory for more watchers".
const ReasonNoMemory = "pontoon: this node has no memory for more watchers: " +
	"cancel unused watchers, watch a prefix instead of single keys, connect to another node, or raise --memory-limit"

// unaffordable is queued in place of a create request for which there is no memory, so that its rejection stays in
// order.
var unaffordable = &pb.WatchRequest{}

// memory returns the bytes that a watcher takes. Its keys count twice, because its fan-in may have a copy.
func (w *Watcher) memory() int64 { return watcherBytes + 2*int64(len(w.Key)+len(w.End)) }

// requestMemory returns what a request for a watcher reserves until it is handled, and 0 for other requests.
func requestMemory(req *pb.WatchRequest) int64 {
	c := req.GetCreateRequest()
	if c == nil {
		return 0
	}
	return watcherBytes + 2*int64(len(c.Key)+len(c.RangeEnd)) + 4*int64(len(c.Filters))
}

// reserve takes the memory for a request that was just received. It returns the request to queue.
func (st *Stream) reserve(req *pb.WatchRequest) *pb.WatchRequest {
	if n := requestMemory(req); n > 0 && st.memory.Reserve(n) != nil {
		return unaffordable
	}
	return req
}

// handled releases the memory of a request. A watcher that it has created has its own, and only now evicts
// others, so that a refused request evicts none. No stream may be locked.
func (st *Stream) handled(req *pb.WatchRequest) {
	st.memory.Release(requestMemory(req))
	st.mu.Lock()
	owed := st.mu.owed
	w := st.mu.creating
	created := w != nil && w.state < dead
	st.mu.creating, st.mu.owed = nil, 0
	st.mu.Unlock()
	st.shed(owed)
	if created {
		st.memory.MakeRoom(w.memory())
	}
}

// shed cancels watchers to release bytes for a user that has fewer.
func (st *Stream) shed(bytes int64) {
	for bytes > 0 {
		header := st.headerNow()
		st.mu.Lock()
		w := st.sheddableLocked()
		if w == nil {
			if st.mu.taking {
				st.mu.owed += bytes
			}
			st.mu.Unlock()
			return
		}
		unsent := st.firstUnsentLocked(w)
		r := st.removeLocked(w)
		st.mu.holds++ // its queued events are dropped, so queued progress would hide a gap
		header.Revision = max(header.Revision, int64(st.mu.last))
		// etcd's Go client drops the reason, and reports an error only for a compaction.
		st.queueLocked(item{resp: &pb.WatchResponse{
			Header: header, WatchId: w.id, Canceled: true, CompactRevision: int64(unsent), CancelReason: ReasonNoMemory,
		}})
		st.mu.Unlock()
		st.srv.removed(w, r)
		bytes -= w.memory()
		st.warnShed.Do(func() {
			st.srv.cfg.Log.Warn("evicting watchers of the user that has the most, for lack of memory",
				zap.String("user", budget.PartyOf(st.ctx).User))
		})
	}
}

// firstUnsentLocked returns the first revision whose events the watcher's client may lack if its queue is dropped.
func (st *Stream) firstUnsentLocked(w *Watcher) ids.Revision {
	first := w.positionLocked() + 1
	if w.hold != nil && w.hold.lost > 0 {
		first = min(first, w.hold.lost)
	}
	if w.queued == 0 && st.mu.gaps == 0 { // each eviction lengthens the queue, so most must not scan it
		return max(first, 1)
	}
	for it := range st.unsentLocked() {
		if it.w == w && it.first() > 0 {
			first = min(first, it.first())
		}
	}
	return max(first, 1)
}

// sheddableLocked returns the newest of a sample of the acknowledged watchers, or nil. Clients assign ascending IDs.
func (st *Stream) sheddableLocked() (newest *Watcher) {
	sample := 32
	for _, w := range st.mu.watchers {
		if w != st.mu.creating && (newest == nil || w.id > newest.id) {
			newest = w
		}
		if sample--; sample == 0 {
			break
		}
	}
	return newest
}
