package rangegroup

import (
	"errors"

	"github.com/pontoon-kv/pontoon/internal/rangestats"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/keycount"
	"github.com/pontoon-kv/pontoon/storage"
)

// readPart reads a span from the replica's state. counter is nil if no history was used to count.
func (r *Replica) readPart(
	span ids.Span, at, floor ids.Revision, q eval.Query,
) (part eval.Part, counter *keycount.Counter, err error) {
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
	counter = r.host.counts.Counter(view, at, floor)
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
	lookedUp := false // the current record, which covers the versions that it has replaced
	err := v.Versions(span, from, to, func(key []byte, ver *storage.Version) bool {
		keys := rangestats.KeysAdded(ver.Tombstone, ver.Version)
		if ver.Replaced && lookedUp {
			return true
		}
		if lookedUp = keys != 0 && !ver.Replaced && rangestats.MayMislead(key, ver.Op, ver.Lineage.Known()); lookedUp {
			var wasLive bool
			if _, wasLive, failed = v.Get(key, ver.Mod-1, storage.ScanOptions{WithoutValue: true}); wasLive != ver.Tombstone {
				keys = 0
			}
		}
		if keys != 0 {
			fn(key, keys)
		}
		return failed == nil
	})
	return errors.Join(err, failed)
}
