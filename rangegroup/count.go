package rangegroup

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/keycount"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// readPart reads a span from the replica's state. shared may be nil. counter is nil if no history was used to count.
func (r *Replica) readPart(
	shared *storage.View, span ids.Span, at, floor ids.Revision, q eval.Query,
) (part eval.Part, counter *keycount.Counter, err error) {
	if shared != nil && span.Single() { // counts need a view that is newer than their statistics
		part, err = eval.ReadPart(shared, span, at, q)
		return part, nil, err
	}
	applied, stats := r.waits.index.Load(), r.stats.table.Load()
	if q.CountOnly && stats != nil && !span.Single() {
		if plan := stats.Plan(span, at, applied); plan.Done() {
			return eval.Part{Count: plan.Keys}, nil, nil
		}
	}
	view := r.host.engine.View()
	defer view.Close()
	// If a snapshot has replaced the table, the view may be ahead of the old one.
	if span.Single() || stats == nil || r.shared.Load().replaced || r.stats.table.Load() != stats {
		part, err = eval.ReadPart(view, span, at, q)
		return part, nil, err
	}
	counter = r.host.counts.Counter(headerView{view}, at, floor)
	part, err = eval.ReadPart(&countedView{view, r, stats, applied, counter}, span, at, q)
	return part, counter, err
}

// countedView is a view that counts whole buckets by the replica's statistics, and the rest with the help of earlier
// counts.
type countedView struct {
	*storage.View
	r       *Replica
	stats   *rangestats.Table
	applied uint64 // the view has at least this index
	counter *keycount.Counter
}

// Count implements eval.Reader. The revision must be the counter's.
func (v *countedView) Count(span ids.Span, at ids.Revision) (int64, error) {
	plan := v.stats.Plan(span, at, v.applied)
	if err := v.stats.Rewind(&plan, v); err != nil {
		return 0, err
	}
	for _, part := range plan.Walk {
		v.r.host.scanner.add(v.r, scanSoon)
		n, err := v.counter.CountWithin(part.Span, part.Bucket, part.Keys)
		if err != nil {
			return 0, err
		}
		plan.Keys += n
	}
	return plan.Keys, nil
}

// Stored implements rangestats.View.
func (v *countedView) Stored() (*rangestats.Table, error) {
	return v.Stats(v.r.id, v.r.shared.Load().desc.Span)
}

// Changes implements rangestats.View.
func (v *countedView) Changes(span ids.Span, from, to ids.Revision, fn func(key []byte, keys int64)) error {
	var failed error
	old := func(rev ids.Revision) bool { return 0 < rev && rev <= from }
	err := v.ScanChanges(span, from, to, func(key []byte, newest *storage.Version, added bool) bool {
		was := old(newest.Create) || old(newest.Lineage.Prev)
		if !was && !added { // on cold data, each lookup is a disk read
			_, was, failed = v.Get(key, from, storage.ScanOptions{KeysOnly: true})
		}
		switch {
		case was && newest.Tombstone:
			fn(key, -1)
		case !was && !newest.Tombstone:
			fn(key, 1)
		}
		return failed == nil
	})
	return errors.Join(err, failed)
}

// headerView is a keycount.View that loads no separated values.
type headerView struct{ *storage.View }

// Versions passes only the newest version of each key, which is all that a count needs.
func (v headerView) Versions(span ids.Span, from, to ids.Revision, fn func([]byte, *storage.Version) bool) error {
	return v.ScanChanges(span, from, to, func(key []byte, newest *storage.Version, _ bool) bool { return fn(key, newest) })
}
