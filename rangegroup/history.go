package rangegroup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
)

// Past names a part of a range's history: the versions in (From, To] of the keys in Span, and with Base also
// the last version of each key at or below From. The replica that is read must have applied Index, and all
// changes that led to Generation. Without the latter, it may own more keys than the range does now, and lack
// what other ranges have written there since.
type Past struct {
	Range      ids.RangeID
	Generation ids.Generation
	Index      uint64
	Span       ids.Span
	From, To   ids.Revision
	Base       bool

	// The other fields are for reads without Base.

	// Keys, if not nil, are ascending and include all keys of Span with such versions. They avoid a scan.
	Keys [][]byte
	// KeysOnly says that only Key and Rev are needed, once for each revision of a key.
	KeysOnly bool
	// Previous asks for Event.Prev in the oldest version of each key. It is left out if that version created the key or
	// belongs to a large deletion, and if it may have been collected.
	Previous bool
}

// historyView pins the state of a local replica that fits p, and checks that it has all versions above p.From.
// Everything applied before the pin is in the view. Checking the span and the history after the pin is enough, because
// the replica does not regain what it has lost.
func (h *Host) historyView(ctx context.Context, r *Replica, p *Past) (*storage.View, error) {
	if r == nil {
		return nil, &ids.WrongRangeError{Range: p.Range}
	}
	if err := r.waits.wait(ctx, p.Index); err != nil {
		return nil, err
	}
	applied := r.shared.Load().desc.Generation
	view := h.engine.View()
	s := r.shared.Load()
	switch {
	case s.gone || s.desc.Generation >= p.Generation && !s.desc.Span.Covers(p.Span):
		view.Close()
		return nil, r.wrongRangeShared()
	case applied < p.Generation:
		view.Close()
		return nil, &ids.UnavailableError{Range: r.id, Reason: fmt.Sprintf("generation %d is not applied yet", p.Generation)}
	case s.replaced:
		view.Close()
		return nil, r.replacing()
	case r.quarantined.Load():
		view.Close()
		return nil, r.errQuarantined()
	// Below the floor only each key's last version is kept, and a tombstone only if it is at the floor. So the events,
	// which begin at From+1, are complete from the floor on, but the base state needs From itself to be at or above the
	// floor.
	case p.Base && p.From < s.gcFloor, p.From+1 < s.gcFloor:
		view.Close()
		return nil, &CompactedError{Range: r.id, Floor: s.gcFloor}
	}
	return view, nil
}

// Versions calls fn for every version that p asks for, until fn returns false. Keys come in order, and the
// versions of each key newest first. fn may keep the event. Errors: ids.WrongRangeError, ids.UnavailableError
// if the replica is behind, CompactedError, ctx's, the engine's.
func (h *Host) Versions(ctx context.Context, p Past, fn func(*Event) bool) error {
	r := h.replicas.Get(p.Range)
	view, err := h.historyView(ctx, r, &p)
	if err != nil {
		return err
	}
	defer view.Close()
	// The floor is read after the pin, so it is at least that of the view.
	out := &eventReader{ctx: ctx, view: view, past: &p, floor: r.shared.Load().gcFloor, fn: fn}
	keys, known := within(p.Keys, p.Span), p.Keys != nil
	if !known {
		keys, known = r.written.keys(&p)
	}
	switch {
	case p.Base:
		h.metrics.scans.Inc()
		job := h.engine.IO.Begin(diskio.Backup)
		err = view.History(p.Span, p.From, p.To, func(key []byte, v *storage.Version) bool {
			_ = job.Pace(ctx, len(key)+len(v.Value)) // add checks ctx
			return out.add(key, v)
		})
	case known && len(keys) == 0:
	case p.KeysOnly:
		h.metrics.scans.Inc()
		err = view.Revisions(p.Span, p.From, p.To, out.add)
	case known && p.Previous:
		err = view.VersionsAndPrevious(keys, p.From, p.To, out.lacksPrevious, out.add)
	case known:
		err = view.VersionsOf(keys, p.From, p.To, out.add)
	default:
		h.metrics.scans.Inc()
		err = view.Versions(p.Span, p.From, p.To, out.add)
	}
	if err == nil && out.err == nil {
		out.release(true)
	}
	return cmp.Or(err, out.err)
}

// within returns the keys that are in a span. keys must be ascending.
func within(keys [][]byte, span ids.Span) [][]byte {
	from, _ := slices.BinarySearchFunc(keys, span.Start, bytes.Compare)
	n, _ := slices.BinarySearchFunc(keys[from:], span.End, bytes.Compare)
	return keys[from : from+n]
}

// eventReader turns the versions of one read into events.
type eventReader struct {
	ctx   context.Context
	view  *storage.View
	past  *Past
	floor ids.Revision
	fn    func(*Event) bool

	key  []byte // keys with many versions share their bytes
	held *Event // waits until the next version shows whether it is its key's oldest
	err  error
}

func (r *eventReader) add(key []byte, v *storage.Version) bool {
	if r.held != nil && v.Mod <= r.past.From {
		r.held.Prev = eventOf(r.key, v, bytes.Clone(v.Value))
		return true
	}
	newKey := r.key == nil || !bytes.Equal(r.key, key)
	if !r.release(newKey) {
		return false
	}
	if r.err = r.ctx.Err(); r.err != nil && !v.Replaced { // stop only between two revisions, where a reader can resume
		return false
	}
	if newKey {
		r.key = bytes.Clone(key)
	}
	ev := eventOf(r.key, v, bytes.Clone(v.Value))
	if r.past.Previous && !r.past.Base && !r.past.KeysOnly {
		r.held = ev
		return true
	}
	return r.fn(ev)
}

// lacksPrevious reports whether the held event, if it is its key's oldest, has yet to get its previous version.
func (r *eventReader) lacksPrevious() bool {
	ev := r.held
	created := !ev.Tombstone && !ev.Replaced && ev.Create == ev.Rev
	return ev.Prev == nil && !created && !deleting.Paged(ev.Tombstone, ev.Op) && ev.Rev > r.floor
}

// release passes on the held event, if any, and reports whether the read continues.
func (r *eventReader) release(oldest bool) bool {
	ev := r.held
	if ev == nil {
		return true
	}
	if oldest && r.lacksPrevious() { // a scan skips the blocks of older versions
		// After an error, the watchers that need this version fetch it themselves.
		if v, applied, err := r.view.Previous(ev.Key, ev.Rev); applied && err == nil {
			ev.Prev = eventOf(ev.Key, &v, v.Value)
		}
	}
	r.held = nil
	return r.fn(ev)
}

// eventOf returns a version as an event, which keeps key and value.
func eventOf(key []byte, v *storage.Version, value []byte) *Event {
	return &Event{
		Key: key, Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version, Lease: v.Lease,
		Tombstone: v.Tombstone, Replaced: v.Replaced, Value: value,
	}
}

// Previous returns the newest version of a key below rev, the revision of another version of the key. It
// returns nil if there is none, or if it is a tombstone. If the replica has not applied the version of rev,
// the error is an ids.UnavailableError. Otherwise the errors are those of Versions.
func (h *Host) Previous(ctx context.Context, id ids.RangeID, key []byte, rev ids.Revision) (*Event, error) {
	view, err := h.previousView(ctx, id, key, key, rev)
	if err != nil {
		return nil, err
	}
	defer view.Close()
	switch v, applied, err := view.Previous(key, rev); {
	case err != nil:
		return nil, err
	case !applied:
		return nil, errRevisionNotApplied(id, rev)
	case v.Tombstone:
		return nil, nil
	default:
		return eventOf(key, &v, v.Value), nil
	}
}

// ScanPrevious is Previous for one or more ascending keys, in one pass. It calls fn for each until fn returns false, with
// a tombstone if the key did not exist. It stops at the first key whose version of rev is not applied, which is an error
// only for the first key.
func (h *Host) ScanPrevious(ctx context.Context, id ids.RangeID, keys [][]byte, rev ids.Revision, fn func(*Event) bool) error {
	view, err := h.previousView(ctx, id, keys[0], keys[len(keys)-1], rev)
	if err != nil {
		return err
	}
	defer view.Close()
	applied := false
	err = view.Preceding(keys, rev, func(key []byte, v *storage.Version) bool {
		applied = true
		return fn(eventOf(key, v, bytes.Clone(v.Value)))
	})
	if err == nil && !applied {
		return errRevisionNotApplied(id, rev)
	}
	return err
}

// previousView pins a state in which the versions that precede rev are not collected, for the keys from first to last.
func (h *Host) previousView(ctx context.Context, id ids.RangeID, first, last []byte, rev ids.Revision) (*storage.View, error) {
	span := ids.Span{Start: first, End: ids.Next(last)}
	return h.historyView(ctx, h.replicas.Get(id), &Past{Range: id, Span: span, From: rev - 1, Base: true})
}

func errRevisionNotApplied(id ids.RangeID, rev ids.Revision) error {
	return &ids.UnavailableError{Range: id, Reason: fmt.Sprintf("revision %d is not applied yet", rev)}
}

// The limits of recentWrites. With more changes than that, a scan costs little per event.
var recentWritesMax = threshold.New("rangegroup.recentWritesMax", 256, 16)

const recentKeyBytesMax = 256

// recentWrites has the keys that a replica wrote last, so that a read of recent history visits only these. A scan
// skips the old blocks of tables, but steps through every key of the span in the memtables.
//
// The worker updates it before it commits a change, and a reader consults it after it has pinned its view. So it
// accounts for all that the view has.
type recentWrites struct {
	mu     sync.Mutex
	since  ids.Revision // writes has every version above this revision
	writes []recentWrite
	next   int // index of the oldest write, once the ring buffer is full
}

type recentWrite struct {
	key []byte // its buffer is reused
	rev ids.Revision
}

// skipTo records that versions up to a revision may be missing from the list.
func (w *recentWrites) skipTo(rev ids.Revision) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since = max(w.since, rev)
}

// add records the versions that an entry writes.
func (w *recentWrites) add(h *logentry.Header, writes []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range h.Deletes { // a span deletion does not list its keys, so they cannot be recorded
		w.since = max(w.since, h.Deletes[i].At)
	}
	return storage.DecodeWrites(writes, func(key []byte, v *storage.Version) error {
		switch {
		case len(key) > recentKeyBytesMax:
			w.since = max(w.since, v.Mod)
		case len(w.writes) < recentWritesMax.Get():
			w.writes = append(w.writes, recentWrite{key: bytes.Clone(key), rev: v.Mod})
		default:
			old := &w.writes[w.next]
			w.since, w.next = max(w.since, old.rev), (w.next+1)%recentWritesMax.Get()
			old.key, old.rev = append(old.key[:0], key...), v.Mod
		}
		return nil
	})
}

// keys returns the keys with versions that p asks for, in order. known is false if some may be missing.
func (w *recentWrites) keys(p *Past) (keys [][]byte, known bool) {
	w.mu.Lock()
	known = p.From >= w.since
	for i := 0; known && i < len(w.writes); i++ {
		if x := &w.writes[i]; x.rev > p.From && x.rev <= p.To && p.Span.Contains(x.key) {
			keys = append(keys, bytes.Clone(x.key))
		}
	}
	w.mu.Unlock()
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal), known
}
