package storage

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// gcBatchBytes is the size at which GC commits a batch of deletions.
	gcBatchBytes = 256 << 10
	// deletionWeight is the least size that a deletion counts for. Reads step over it and over the deleted
	// record until they meet in a compaction, however small the record is.
	deletionWeight = 2 << 10
)

// GC removes the versions in a span that the physical floor G = to makes unreachable. These are, for each
// key, all versions below its last one at or below to. If that last one is a tombstone below to, it is
// removed too.
//
// A tombstone exactly at to stays, for watchers that start there, and the next GC removes it. So from is the
// floor of the previous GC, and both ends are included. GC reads only blocks with revisions in [from, to].
//
// The floor must be part of a committed Applied of the range before. GC does not sync. If a crash undoes
// deletions, the next GC from the same floor repeats them. So Applied.Collected rises in a later batch.
//
// The caller limits the rate by the size of the spans. If GC returns an error, the caller has to repeat it
// for the same span and the same from.
func (e *Engine) GC(ctx context.Context, span ids.Span, from, to ids.Revision) (removed int64, err error) {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() || to <= 0 || to < from {
		return 0, nil
	}
	v := e.View()
	defer v.Close()
	candidates, err := v.filtered(span, max(from, 1), to)
	if err != nil {
		return 0, err
	}
	g := gc{e: e, to: to, b: e.NewBatch()}
	err = g.run(ctx, v, candidates, max(from, 1))
	err = errors.Join(err, candidates.Error(), candidates.Close())
	if err == nil {
		err = g.b.Commit(false)
	}
	g.b.Close()
	if err == nil {
		err = e.flushDeletions(g.freed)
	}
	return g.removed, e.wrap(err)
}

// flushDeletions flushes the memtable after much was deleted. Deletions are small, so it might not fill for
// hours, and until then no compaction frees the space. Once flushed, Pebble compacts tables that are dense
// with deletions by itself.
func (e *Engine) flushDeletions(freed uint64) error {
	if e.freed.Add(freed) < e.opts.MemTableSize {
		return nil
	}
	e.freed.Store(0)
	_, err := e.db.AsyncFlush()
	return err
}

// gc is one run of GC.
type gc struct {
	e       *Engine
	to      ids.Revision
	b       *Batch
	removed int64
	freed   uint64 // weight of the removed versions
	seek    []byte
}

// run visits each key that has a version in [from, to].
func (g *gc) run(ctx context.Context, v *View, candidates *pebble.Iterator, from ids.Revision) error {
	c, err := v.points()
	if err != nil {
		return err
	}
	for ok := candidates.First(); ok; {
		key, rev, valid := splitVersionKey(candidates.Key())
		if !valid {
			return g.e.corrupt("bad version key %x", candidates.Key())
		}
		if rev < from || rev > g.to {
			ok = candidates.Next()
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := g.collect(v, c.it, key); err != nil {
			return err
		}
		if g.b.Len() > gcBatchBytes {
			if err := g.b.Commit(false); err != nil {
				return err
			}
			g.b.Close()
			g.b = g.e.NewBatch()
		}
		ok = candidates.NextPrefix()
	}
	return nil
}

// collect adds the deletions for one key to the batch. They contain the size of the deleted data, so that
// Pebble knows what a compaction would gain.
func (g *gc) collect(v *View, it *pebble.Iterator, key []byte) error {
	g.seek = appendVersionKey(g.seek[:0], key, g.to)
	for ok, last := it.SeekPrefixGE(g.seek), true; ok; ok, last = it.Next(), false {
		value := it.LazyValue()
		if last && attributeAt(it) != 0 {
			continue
		}
		if last {
			record, err := v.record(it)
			if err != nil {
				return err
			}
			if _, rev, _ := splitVersionKey(it.Key()); !isTombstone(record) || rev == g.to {
				continue
			}
		}
		if err := g.b.pb.DeleteSized(it.Key(), uint32(value.Len()), nil); err != nil {
			return err
		}
		g.removed++
		g.freed += uint64(max(len(it.Key())+value.Len(), deletionWeight))
	}
	return it.Error()
}
