package storage

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/lineage"
)

var (
	// gcBatchBytes is the size at which a collection commits a batch of deletions. Later commits of the node wait until
	// it is in the memtable, which takes about a microsecond per key.
	gcBatchBytes = threshold.New("storage.gcBatchBytes", 32<<10, 64)
	// gcLinksMax is the number of versions of one key after which a lookup is cheaper than loading their links.
	gcLinksMax = threshold.New("storage.gcLinksMax", 16, 2)
	// gcLookupExcessMax is the lookupExcess from which a collection loads separated values for their links. It allows for
	// the first lookups, which miss the cache even if many more keys will share their blocks.
	gcLookupExcessMax = threshold.New("storage.gcLookupExcessMax", 2*diskio.SeekBytes, 0)
)

const (
	// gcPaceSteps is the number of records that a collection visits between two calls of Pace.
	gcPaceSteps = 64
	// gcLoadBytesMax is the size from which a separated value is never loaded for its link. It has a block to itself, so
	// it may take a read, like the lookup that it would save.
	gcLoadBytesMax = upperBlockBytes
	// deletionWeight is the least size that a deletion counts for, when it comes to flushing it. Reads step over it and over
	// the deleted record until they meet in a flush or compaction, however small the record is.
	deletionWeight = 512
)

// Collection removes the versions in a span that the physical floor G = To makes unreachable. These are, for each
// key, all versions below its last one at or below To. If that last one is a tombstone below To, it is removed too.
// A tombstone exactly at To stays, for watchers that start there, and the next collection removes it.
//
// It scans only the blocks with revisions in [From, To]. Below From, a key has at most one version left, which is
// usually in a cold block. The oldest scanned version has a link to it, so it is deleted unread. If that link is in a
// blob file, a lookup may be cheaper (see shouldLoad).
//
// To must be part of a committed Applied of the range. A collection does not sync, so Applied.Collected rises in a
// later batch. After a crash or an error, it has to be repeated with the same From.
type Collection struct {
	Span ids.Span
	// From is a floor up to which all of Span has been collected. If it is too high, deleted keys can reappear.
	From, To ids.Revision
	// Freed, if set, is called with the size of each removed version, as View.KeySizes counts it. A collection that
	// overlaps an earlier one may report a version again. The key is valid only during the call.
	Freed func(key []byte, bytes int64)
	// Pace, if set, is called regularly with the I/O since its last call. It may block.
	Pace func(ctx context.Context, bytes int) error
}

// Run runs the collection. It returns the number of removed versions, and of the keys that it had to look up. On a tight
// disk, it pauses until the space of the versions that it has removed is free.
func (c Collection) Run(ctx context.Context, e *Engine) (removed, lookups int64, err error) {
	c.Span, c.From = c.Span.Intersect(ids.UserSpace), max(c.From, 1)
	if c.Span.Empty() || c.To < c.From {
		return 0, 0, nil
	}
	g := gc{Collection: c}
	for err == nil && !g.Span.Empty() {
		if err = e.reclaimer.admitCollection(ctx); err == nil {
			err = g.runPart(ctx, e)
		}
	}
	return g.removed, g.lookups, e.wrap(err)
}

// gc is one run of a Collection.
type gc struct {
	Collection
	v  *View
	it iterator // is reliable only for revisions in [From, To]
	b  *Batch

	key     []byte // the current one
	history keyHistory
	scratch []byte

	removed, lookups int64
	weight           int64 // of the versions that this part has removed
	overdrawn        bool  // the part has to end after the current key
	unpaced          int   // bytes of lookups and deletions since the last call of Pace
	// lookupExcess is the cost in bytes of the lookups that waited for the disk, less the size of the values not loaded.
	lookupExcess int
}

// keyHistory summarizes the versions of a key in [From, To] that were visited so far, from new to old.
type keyHistory struct {
	versions int
	oldest   ids.Revision
	link     lineage.Link // of oldest
	deleted  bool         // one of them is a tombstone
	swept    bool         // the versions below From are removed
	// tombstone is the newest version if that is to be removed, or 0. It hides the others, so it goes last.
	tombstone     ids.Revision
	tombstoneSize int
}

// runPart collects Span from its start, with a view of its own, and leaves the rest in Span.
func (g *gc) runPart(ctx context.Context, e *Engine) error {
	g.v = e.View()
	defer g.v.Close()
	it, err := g.v.filtered(g.Span, g.From, g.To)
	if err != nil {
		return err
	}
	g.it, g.b = uncached(it), e.NewBatch()
	g.key, g.history = g.key[:0], keyHistory{}
	g.weight, g.overdrawn = 0, false
	err = errors.Join(g.run(ctx), g.it.Close())
	g.b.Close()
	if g.weight > 0 {
		e.reclaimer.noteDeleted(g.weight)
	}
	return err
}

func (g *gc) run(ctx context.Context) error {
	rest := g.Span.End
	for ok, steps := g.it.First(), 0; ok; steps++ {
		if steps%gcPaceSteps == 0 {
			if err := g.pace(ctx); err != nil {
				return err
			}
		}
		key, rev, valid := splitVersionKey(g.it.Key())
		if valid && g.overdrawn && !bytes.Equal(key, g.key) {
			rest = bytes.Clone(key)
			break
		}
		switch {
		case !valid:
			return g.v.e.corrupt("bad version key %x", g.it.Key())
		case rev < g.From:
			ok = g.it.NextPrefix()
			continue
		case rev <= g.To:
			if err := g.visit(key, rev); err != nil {
				return err
			}
		}
		ok = g.it.Next()
	}
	if err := g.it.Error(); err != nil {
		return err // the current key may have further versions, so its tombstone has to stay
	}
	if err := g.finishKey(); err != nil {
		return err
	}
	g.Span.Start = rest
	return g.commit()
}

// visit handles the iterator's version.
func (g *gc) visit(key []byte, rev ids.Revision) error {
	if !bytes.Equal(key, g.key) {
		if err := g.finishKey(); err != nil {
			return err
		}
		g.key, g.history = append(g.key[:0], key...), keyHistory{}
	}
	h, size := &g.history, recordLen(g.it)
	if h.versions++; h.versions > 1 {
		g.remove(rev, size)
	}
	if h.versions > gcLinksMax.Get() {
		// After the sweep, a repetition needs none of the key's links. So a hot key may span batches.
		if err := g.sweep(); err != nil {
			return err
		}
		return g.commitIfFull()
	}
	var v Version
	if g.shouldLoad(size) {
		record, err := g.v.record(g.it)
		if err != nil {
			return err
		}
		if err := decodeVersion(record, rev, &v); err != nil {
			return g.v.e.corrupt("%s: %w", ids.KeyString(key), err)
		}
	} else {
		g.lookupExcess -= size // v is live, and its link is unknown
	}
	h.oldest, h.link, h.deleted = rev, v.Lineage.Link, h.deleted || v.Tombstone
	if h.versions == 1 && v.Tombstone && rev < g.To {
		h.tombstone, h.tombstoneSize = rev, size
	}
	return nil
}

// shouldLoad reports whether to load the iterator's record for its link. Otherwise the key's older versions are looked up.
//
// Tables without values are small, so lookups are cheaper than separated values if the tables are cached, or if many
// changed keys share a block. But for a few keys among many cold ones, lookups read all tables, whereas the new values
// lie together. So a collection begins with lookups, and turns to links once the lookups have proved more expensive.
func (g *gc) shouldLoad(size int) bool {
	mayBeTombstone := attributeAt(g.it) == 0
	if mayBeTombstone || !isSeparated(g.it) {
		return true
	}
	return size < gcLoadBytesMax && g.lookupExcess >= gcLookupExcessMax.Get()
}

// finishKey removes what the current key has below From, and then its tombstone.
func (g *gc) finishKey() error {
	h := &g.history
	switch {
	case h.versions == 0 || h.swept:
	case !h.link.Known(), h.deleted && !h.link.Unbroken:
		if err := g.sweep(); err != nil {
			return err
		}
	case 0 < h.link.Prev && h.link.Prev < g.From && g.From < h.oldest: // an earlier collection removed any other
		g.remove(h.link.Prev, int(h.link.PrevSize))
	}
	if h.tombstone != 0 {
		g.remove(h.tombstone, h.tombstoneSize)
	}
	return g.commitIfFull()
}

// sweep looks up the versions of the current key below From, and removes them.
func (g *gc) sweep() error {
	if g.history.swept || g.From == 1 {
		return nil
	}
	c, err := g.v.points()
	if err != nil {
		return err
	}
	g.history.swept = true
	g.lookups++
	began := time.Now()
	g.v.key = appendVersionKey(g.v.key[:0], g.key, g.From-1)
	for ok := c.it.SeekPrefixGE(g.v.key); ok; ok = c.it.Next() {
		_, rev, valid := splitVersionKey(c.it.Key())
		if !valid {
			return g.v.e.corrupt("bad version key %x", c.it.Key())
		}
		g.remove(rev, recordLen(c.it))
	}
	if missed := takeUncachedBytes(c.it); missed > 0 {
		g.unpaced += diskio.SeekBytes
		if !likePageCache(time.Since(began), missed) { // readahead makes most lookups of adjacent blocks free
			g.lookupExcess += diskio.SeekBytes
		}
	}
	return c.it.Error()
}

// remove deletes a version of the current key. The size tells Pebble what a compaction would gain.
func (g *gc) remove(rev ids.Revision, size int) {
	g.scratch = appendVersionKey(g.scratch[:0], g.key, rev)
	g.b.fail(batchOf(g.b).DeleteSized(g.scratch, uint32(size), nil))
	g.removed++
	g.weight += int64(max(len(g.scratch)+size, deletionWeight))
	g.unpaced += len(g.scratch)
	if g.Freed != nil {
		g.Freed(g.key, int64(len(g.scratch)+size))
	}
}

func (g *gc) commitIfFull() error {
	if g.b.Len() <= gcBatchBytes.Get() {
		return nil
	}
	return g.commit()
}

func (g *gc) commit() error {
	e := g.v.e
	if !batchOf(g.b).Empty() {
		e.reclaimer.collectedBytes.Add(int64(g.b.Len()))
	}
	err := g.b.Commit(false)
	g.b.Close()
	g.b = e.NewBatch()
	g.overdrawn = e.reclaimer.collectionsOverdrawn()
	return err
}

func (g *gc) pace(ctx context.Context) error {
	if err := ctx.Err(); err != nil || g.Pace == nil {
		return err
	}
	n := g.unpaced + takeUncachedBytes(g.it)
	g.unpaced = 0
	return g.Pace(ctx, n)
}

// takeUncachedBytes returns what an iterator has read from files since the last call.
func takeUncachedBytes(it iterator) int {
	defer it.ResetStats()
	return missedBytes(it)
}

// recordLen returns the length of the iterator's record, without loading it.
func recordLen(it iterator) int {
	value := it.LazyValue()
	return value.Len()
}
