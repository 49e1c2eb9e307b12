package rangegroup

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

// tally is a running count of what a range holds under quotas. It begins with a scan of a view of the engine,
// and counts what is applied after that view. It ends with the leadership: a new leader scans again.
type tally struct {
	// These are set when it is made.
	of     []quota.Measured
	index  quota.Index
	span   ids.Span
	before []*pontoonpb.QuotaUse // the counts of the tally that this one replaces; nil if unknown
	// collected is the floor up to which the range had removed old versions when the tally began. If that has risen
	// since, the byte counts may be too high.
	collected ids.Revision

	counts []count
	ready  atomic.Bool // the scan has ended
	stale  atomic.Bool // it has missed something and has to be replaced
}

// count is the usage under one quota.
type count struct{ keys, bytes atomic.Int64 }

// versionOverhead is about what the engine stores of a version besides its key and its value.
const versionOverhead = 24

func newTally(of []quota.Measured, span ids.Span, collected ids.Revision) *tally {
	t := &tally{of: of, span: span, collected: collected, counts: make([]count, len(of))}
	var prefixes []string
	for _, m := range of {
		prefixes = append(prefixes, string(ids.EtcdKey(m.Span.Start)))
	}
	t.index = quota.NewIndex(prefixes)
	return t
}

// apply counts the writes of an entry. Version 1 of a key adds a key, and a tombstone removes one.
func (t *tally) apply(writes []byte) error {
	return storage.DecodeWrites(writes, func(key []byte, v *storage.Version) error {
		t.index.Each(ids.EtcdKey(key), func(i int) {
			switch {
			case v.Tombstone:
				t.counts[i].keys.Add(-1)
			case v.Version == 1:
				t.counts[i].keys.Add(1)
			}
			t.counts[i].bytes.Add(int64(len(key) + len(v.Value) + versionOverhead))
		})
		return nil
	})
}

// drained subtracts the keys of a span deletion, which does not list them.
func (t *tally) drained(span ids.Span, keys int64) {
	for i := range t.of {
		switch {
		case t.of[i].Span.Covers(span):
			t.counts[i].keys.Add(-keys)
			t.counts[i].bytes.Add(keys * int64(len(span.Start)+versionOverhead))
		case t.of[i].Span.Overlaps(span):
			t.stale.Store(true) // it is unknown how many of the keys were under this quota
		}
	}
}

// fits reports whether the tally counts what is wanted.
func (t *tally) fits(of []quota.Measured, span ids.Span) bool {
	return t != nil && !t.stale.Load() && spansEqual(t.span, span) &&
		slices.EqualFunc(t.of, of, func(a, b quota.Measured) bool {
			return a.Setting == b.Setting && a.Bytes == b.Bytes && a.Keys == b.Keys
		})
}

func spansEqual(a, b ids.Span) bool { return a.Covers(b) && b.Covers(a) }

// uses returns what was counted, or nil if that is not known yet.
func (t *tally) uses() []*pontoonpb.QuotaUse {
	if !t.ready.Load() {
		return t.before
	}
	out := make([]*pontoonpb.QuotaUse, len(t.of))
	for i, m := range t.of {
		out[i] = &pontoonpb.QuotaUse{Quota: m.Setting}
		if m.Keys {
			out[i].Keys = uint64(max(t.counts[i].keys.Load(), 0))
		}
		if m.Bytes {
			out[i].Bytes = uint64(max(t.counts[i].bytes.Load(), 0))
		}
	}
	return out
}

// QuotaUses returns what a range that is led here has under each quota. known is false if CountQuotas has to
// count first.
func (h *Host) QuotaUses(id ids.RangeID) (uses []*pontoonpb.QuotaUse, known bool) {
	r := h.replicas.Get(id)
	if r == nil {
		return nil, true
	}
	span := r.shared.Load().desc.Span
	of := h.pipelines.Quotas.Measured(span)
	t := r.tally.Load()
	if len(of) == 0 {
		if t != nil {
			r.tally.CompareAndSwap(t, nil)
		}
		return nil, h.pipelines.Quotas.Told()
	}
	if !t.fits(of, span) {
		return nil, false
	}
	uses = t.uses()
	return uses, uses != nil
}

// CountQuotas scans a range that is led here, if its use of quotas is not known, or if history has gone that
// matters. It returns how long that took. Only one call may run at a time.
func (h *Host) CountQuotas(ctx context.Context, id ids.RangeID) (took time.Duration, err error) {
	r := h.replicas.Get(id)
	if r == nil {
		return 0, nil
	}
	span := r.shared.Load().desc.Span
	of := h.pipelines.Quotas.Measured(span)
	old := r.tally.Load()
	collected := ids.Revision(r.load.collected.Load())
	if len(of) == 0 || old.fits(of, span) && old.ready.Load() && !old.freed(collected, h.pipelines.Quotas) {
		return 0, nil
	}
	began := time.Now()
	t, view, err := r.beginTally(ctx, of, old)
	if err != nil || t == nil {
		return 0, err
	}
	defer view.Close()
	for i, m := range of {
		within := m.Span.Intersect(t.span)
		if m.Keys {
			n, err := view.Count(within, ids.Revision(1<<62))
			if err != nil {
				return time.Since(began), err
			}
			t.counts[i].keys.Add(n)
		}
		if m.Bytes {
			err := view.KeySizes(within, func(_ []byte, bytes int) bool {
				t.counts[i].bytes.Add(int64(bytes))
				return ctx.Err() == nil
			})
			if err != nil || ctx.Err() != nil {
				return time.Since(began), err
			}
		}
	}
	t.ready.Store(true)
	return time.Since(began), nil
}

// freed reports whether old versions were removed since the tally began, and one of its quotas is nearly used up.
func (t *tally) freed(collected ids.Revision, quotas *quota.Table) bool {
	return collected > t.collected &&
		slices.ContainsFunc(
			t.of,
			func(m quota.Measured) bool { return quotas.NearlyUsed(m.Setting) },
		)
}

// beginTally makes the worker begin a tally between two entries, and returns a view of the engine as of then.
// The tally is nil if the range does not fit any more.
func (r *Replica) beginTally(
	ctx context.Context,
	of []quota.Measured,
	old *tally,
) (t *tally, view *storage.View, err error) {
	view, err = r.pin(ctx, func() bool {
		if r.lead == nil {
			return false
		}
		t = newTally(of, r.desc.Span, r.applied.Collected)
		if old.fits(of, r.desc.Span) {
			t.before = old.uses()
		}
		r.tally.Store(t)
		return true
	})
	return t, view, err
}
