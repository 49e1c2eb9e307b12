package stream

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// Watchers implements the method of watch.Hub.
func (srv *Server) Watchers(fn func(ctx context.Context, key []byte)) {
	for _, st := range srv.All() {
		ctx := st.identified()
		for _, key := range st.keys() {
			fn(ctx, key)
		}
	}
}

// keys returns the first keys of a stream's watchers.
func (st *Stream) keys() (keys [][]byte) {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, w := range st.mu.watchers {
		if w.state != dead {
			keys = append(keys, ids.EtcdKey([]byte(w.Key)))
		}
	}
	return keys
}

// Oldest returns the least revision above which the stream may need history for its queue: for a previous version, or
// for events that are evicted.
func (st *Stream) Oldest() ids.Revision {
	oldest := ids.Revision(math.MaxInt64)
	st.mu.Lock()
	defer st.mu.Unlock()
	for it := range st.unsentLocked() {
		if first := it.first(); first > 0 && (it.charged || it.gap > 0 || it.w.Flags&PrevKV != 0) {
			oldest = min(oldest, first-1)
		}
	}
	return oldest
}

// OldestQueued returns the revision of the oldest live event that waits for a client, or 0. Its watcher may still be synced.
func (srv *Server) OldestQueued() (oldest ids.Revision) {
	for _, st := range srv.All() {
		st.mu.Lock()
		for it := range st.unsentLocked() {
			if first := it.first(); first > 0 && !it.history {
				oldest = min(cmp.Or(oldest, first), first)
				break
			}
		}
		st.mu.Unlock()
	}
	return oldest
}

// Buffered returns the bytes that wait in all queues. An event counts once for each of them.
func (srv *Server) Buffered() int64 { return srv.buffered.Load() }

// Held returns the number of watchers whose permission has been revoked.
func (srv *Server) Held() (n int) {
	srv.Each(func(st *Stream) {
		st.mu.Lock()
		defer st.mu.Unlock()
		n += st.mu.held
	})
	return n
}

// RequiresLeader reports whether the client has asked for an error instead of waiting for a leader.
func (st *Stream) RequiresLeader() bool {
	v := metadata.ValueFromIncomingContext(st.ctx, rpctypes.MetadataRequireLeaderKey)
	return len(v) > 0 && v[0] == rpctypes.MetadataHasLeader
}

// Count returns the number of the stream's live watchers that match. m may be nil. The stream is locked during the calls.
func (st *Stream) Count(matches func(w *Watcher, m FanIn) bool) (n int) {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, w := range st.mu.watchers {
		if w.state < dead && matches(w, w.m) {
			n++
		}
	}
	return n
}

// Lag says how far a watcher is behind.
type Lag struct {
	Watcher *Watcher
	Missing ids.Revision // of the first event that its client may not have; 0: it has all
	Has     ids.Revision
	Events  float64 // per second
}

// Lags appends the watchers of a stream. held has the oldest event of each that waits for other ranges, and now is the
// current revision.
func (st *Stream) Lags(all []Lag, held map[*Watcher]ids.Revision, now ids.Revision) []Lag {
	period := st.srv.period.Load()
	st.mu.Lock()
	defer st.mu.Unlock()
	unsent := map[*Watcher]ids.Revision{}
	for it := range st.unsentLocked() {
		if first := it.first(); first > 0 && unsent[it.w] == 0 {
			unsent[it.w] = first
		}
	}
	for _, w := range st.mu.watchers {
		if w.state >= dead {
			continue
		}
		l := Lag{Watcher: w, Has: w.positionLocked(), Events: w.sent.perSecond(period)}
		switch {
		case unsent[w] > 0:
			l.Missing = unsent[w]
		case held[w] > 0:
			l.Missing = held[w]
		case w.state != Synced && l.Has < now:
			l.Missing = l.Has + 1
		}
		if l.Missing > 0 {
			l.Has = min(l.Has, l.Missing-1)
		}
		all = append(all, l)
	}
	return all
}

// SetUptime advances the clock by which the rates of events are measured.
func (srv *Server) SetUptime(uptime time.Duration) { srv.period.Store(uint32(uptime / RatePeriod)) }

// RatePeriod is the time in which the events of a watcher are counted together.
const RatePeriod = 5 * time.Second

// rate counts the events of a watcher. It is guarded by the mu of the watcher's stream.
type rate struct{ period, now, last uint32 }

func (r *rate) add(period uint32, events int) {
	if r.period != period {
		if r.last = 0; r.period+1 == period {
			r.last = r.now
		}
		r.period, r.now = period, 0
	}
	r.now += uint32(events)
}

// perSecond returns the rate in the last period that is complete.
func (r *rate) perSecond(period uint32) float64 {
	switch period - r.period {
	case 0:
		return float64(r.last) / RatePeriod.Seconds()
	case 1:
		return float64(r.now) / RatePeriod.Seconds()
	}
	return 0
}

// countSent counts events that were queued for a watcher, and notes the keys of some.
func (srv *Server) countSent(events []*event.Released) {
	srv.sent.AddEach(len(events), func(i int, stands uint64) {
		key := events[i].Key
		srv.cfg.Heat.Note(heat.Events, 0, ids.Span{Start: key, End: ids.Next(key)}, stands, 0)
	})
}

// TakeSent returns how many events were sent since the last call. One goroutine at a time may call it.
func (srv *Server) TakeSent() heat.Load {
	l := heat.Load{}
	l.Counts[heat.Events] = srv.sent.Take()
	return l
}
