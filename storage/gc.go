package storage

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// deletionWeight is the least size that a deletion counts for. Reads step over it and over the deleted
	// record until they meet in a compaction, however small the record is.
	deletionWeight = 2 << 10
	// The engine is idle if it commits less than a sixteenth of a memtable in idleAfter.
	idleAfter         = 5 * time.Second
	idleMemTableShare = 16
	// deletedPercent is the share of deleted data that an idle engine may keep in its tables.
	deletedPercent = 20
	// underestimateMax is how far Pebble's estimate of deleted data may be off. It assumes that the data
	// compresses as well as the keys of the deletions do.
	underestimateMax = 25
)

// flushDeletions starts a flush if GC has removed at least limit bytes since the last call that did. Deletions are
// small, so the memtable might not fill for hours, and until then no compaction frees the space.
//
// Each flush retires a whole memtable, and a few of those stall all commits. So while one is in progress, the next is
// left to a later call.
func (e *Engine) flushDeletions(limit uint64) (due bool, err error) {
	if e.flushing.freed.Load() < limit {
		return false, nil
	}
	if !e.flushing.claimed.CompareAndSwap(false, true) {
		return true, nil
	}
	defer e.flushing.claimed.Store(false)
	if e.flushing.done != nil {
		select {
		case <-e.flushing.done:
		default:
			return true, nil
		}
	}
	e.flushing.freed.Store(0)
	return true, e.guard(func() (err error) { e.flushing.done, err = e.db.AsyncFlush(); return err })
}

// forcedFlush is the last flush of flushDeletions.
type forcedFlush struct {
	freed   atomic.Uint64 // weight of what GC has deleted since that flush
	claimed atomic.Bool   // by the goroutine that may use done
	done    <-chan struct{}
}

// purgeWhenIdle compacts deletions into the data that they delete. Under load, new writes push them down. Without
// writes, Pebble leaves a small table of deletions above large values for as long as its level is not full.
func (e *Engine) purgeWhenIdle(ctx context.Context) {
	for written := e.Written(); pause(ctx, idleAfter); written = e.Written() {
		if e.Written()-written > optionsOf(e).MemTableSize/idleMemTableShare {
			continue
		}
		more, err := e.purge(ctx)
		if err != nil && ctx.Err() == nil {
			e.rare.Warn("failed to free the space of deleted data; retrying after the next garbage collection", zap.Error(err))
		}
		if err != nil || !more {
			return
		}
	}
}

// purge runs one round, and reports whether it found anything to do.
func (e *Engine) purge(ctx context.Context) (found bool, err error) {
	negligible := optionsOf(e).MemTableSize / 4
	if due, err := e.flushDeletions(negligible); due {
		return true, err
	}
	tables, err := e.tablesToPurge(negligible)
	if err != nil {
		return false, err
	}
	return len(tables) > 0, e.compactRanges(ctx, tables)
}

// tablesToPurge returns the key ranges of the tables that delete the most, for one round of compactions. It
// returns none if little is deleted.
func (e *Engine) tablesToPurge(negligible uint64) ([]pebble.KeyRange, error) {
	if e.garbage()*underestimateMax <= e.DataBytes()*deletedPercent/100 {
		return nil, nil // the exact size takes a read from each table
	}
	levels, err := e.db.SSTables(pebble.WithProperties(), pebble.WithKeyRangeFilter([]byte{classUser, 0}, []byte{classUser + 1, 0}))
	if err != nil {
		return nil, e.wrap(err)
	}
	var (
		tables         []pebble.SSTableInfo
		total, deleted uint64 // before compression
	)
	deletes := func(t pebble.SSTableInfo) uint64 { return t.Properties.RawPointTombstoneValueSize }
	for i, level := range levels {
		for _, t := range level {
			total += t.Properties.RawKeySize + t.Properties.RawValueSize
			if i < len(levels)-1 && deletes(t) > 0 { // nothing lies below the last level
				tables, deleted = append(tables, t), deleted+deletes(t)
			}
		}
	}
	if deleted <= max(total*deletedPercent/100, negligible) {
		return nil, nil
	}
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return cmp.Compare(deletes(b), deletes(a)) })
	var ranges []pebble.KeyRange
	for freed := uint64(0); len(tables) > 0 && freed < reclaimBytes; tables = tables[1:] {
		ranges, freed = append(ranges, wholePrefixes(tables[0].Smallest.UserKey, tables[0].Largest.UserKey)), freed+deletes(tables[0])
	}
	return disjoint(ranges), nil
}

// noteErased schedules the compaction of a span whose replica was removed. Pebble would keep its data until the
// memtable fills and compactions happen to reach it, which is never on a node that gets no writes.
func (e *Engine) noteErased(span ids.Span) {
	size, err := e.SpanBytes(span)
	if err != nil || size == 0 {
		return
	}
	e.mu.Lock()
	e.mu.erased = append(e.mu.erased, dataKeys(span)[0])
	e.mu.erasedBytes += size
	worthwhile := e.mu.erasedBytes >= optionsOf(e).MemTableSize/4
	e.mu.Unlock()
	if worthwhile {
		e.wake(&e.freeing)
	}
}

// freeErased compacts the spans of removed replicas. It waits a moment, because they often leave in groups.
func (e *Engine) freeErased(ctx context.Context) {
	if !pause(ctx, reclaimDelay) {
		return
	}
	e.mu.Lock()
	erased := e.mu.erased
	e.mu.erased, e.mu.erasedBytes = nil, 0
	e.mu.Unlock()
	if err := e.compactRanges(ctx, e.coalesce(disjoint(erased))); err != nil && ctx.Err() == nil {
		e.rare.Warn("failed to free the space of removed replicas; run `etcdctl defrag` to retry", zap.Error(err))
	}
}
