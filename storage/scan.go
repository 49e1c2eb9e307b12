package storage

import (
	"bytes"
	"cmp"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// stepsBeforeSeek is the number of newer versions of a key after which a seek is cheaper than further
	// steps.
	stepsBeforeSeek = 4
	// indexAfterSteps is the number of avoidable steps from which a scan has its span indexed.
	indexAfterSteps = 256
	// stepBytes is how many bytes of a value take about as long to load as a step.
	stepBytes = 256
	// keyBytes is roughly what a key takes in a block, apart from its record.
	keyBytes = 128
)

// Scan calls fn for each key of a span that is live at a revision, until fn returns false. Keys are in order,
// or in reverse order with opt.Reverse. Key and version are valid only during the call. fn may read the same
// view.
func (v *View) Scan(span ids.Span, at ids.Revision, opt ScanOptions, fn func(key []byte, ver *Version) (more bool)) error {
	return v.ScanMetered(span, at, opt, nil, fn)
}

// ScanMetered is Scan for callers that bound their work. It calls skipped, unless that is nil, for each version
// that it reads but does not return: a tombstone, or in a forward scan a version that is too new. If skipped
// returns false, the scan ends.
func (v *View) ScanMetered(
	span ids.Span, at ids.Revision, opt ScanOptions,
	skipped func(key []byte) (more bool), fn func(key []byte, ver *Version) (more bool),
) error {
	sc := scan{v: v, at: at, reverse: opt.Reverse, need: opt.need(), fn: fn, skipped: skipped}
	return sc.run(span)
}

// Count returns how many keys of a span are live at a revision. It loads no separated value.
func (v *View) Count(span ids.Span, at ids.Revision) (n int64, err error) {
	sc := scan{v: v, at: at, need: needKeys, fn: func([]byte, *Version) bool {
		n++
		return true
	}}
	err = sc.run(span)
	return n, err
}

// Keys calls fn for each key of a span that is live at a revision, in order, until fn returns false. The key
// is valid only during the call. It loads no separated value.
func (v *View) Keys(span ids.Span, at ids.Revision, fn func(key []byte) (more bool)) error {
	sc := scan{v: v, at: at, need: needKeys, fn: func(key []byte, _ *Version) bool { return fn(key) }}
	return sc.run(span)
}

// need is what a scan returns of each key.
type need int

const (
	needKeys need = iota
	needRevisions
	needVersions
	needValues
)

func (o ScanOptions) need() need {
	switch {
	case o.KeysOnly:
		return needKeys
	case o.RevisionsOnly:
		return needRevisions
	case o.WithoutValue:
		return needVersions
	}
	return needValues
}

// scan finds the newest version of each key at or below a revision, and passes those that are not tombstones
// to fn. It takes what it can from the key index, and steps through the rest.
type scan struct {
	v       *View
	at      ids.Revision
	reverse bool
	need    need
	fn      func(key []byte, ver *Version) (more bool)
	skipped func(key []byte) (more bool) // may be nil

	c       *cursor
	live    int  // keys passed to fn
	unused  int  // bytes of the values that were loaded only for their headers
	stopped bool // by fn or skipped, or because it is full; c.last is the key

	// These limit what the scan adds to the block cache; see uncached.go.
	unmetered int  // bytes passed since the last call of mayCache
	missed    int  // missedBytes(c.it) at that call
	full      bool // the scan may add no more
	uncached  bool // c is an uncached cursor
}

func (sc *scan) run(span ids.Span) (err error) {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() || sc.at <= 0 {
		return nil
	}
	if sc.c, err = sc.v.cursor(); err != nil {
		return err
	}
	c := sc.c
	c.busy = true
	defer func() { c.busy = false }()
	sc.missed = missedBytes(c.it)
	if err = sc.read(span); err != nil || !sc.full {
		return err
	}
	if sc.reverse {
		span.End = c.last
	} else {
		span.Start = ids.Next(c.last)
	}
	if sc.c, err = sc.v.uncachedCursor(); err != nil {
		return err
	}
	defer sc.c.it.Close() // read reports its errors
	sc.stopped, sc.uncached = false, true
	return sc.read(span)
}

// read scans a span with the current cursor.
func (sc *scan) read(span ids.Span) (err error) {
	for c := sc.c; err == nil && !sc.stopped && !span.Empty(); {
		var part ids.Span
		var indexed bool
		if part, c.entries, indexed = sc.v.e.index.next(sc, span, c.entries[:0]); indexed {
			err = sc.lookUp(c.entries)
		} else {
			err = sc.stepThrough(part)
		}
		if sc.reverse {
			span.End = part.Start
		} else {
			span.Start = part.End
		}
	}
	return sc.v.e.wrap(err)
}

// emit passes a key and the cursor's version to fn.
func (sc *scan) emit(key []byte) {
	sc.live++
	if sc.fn(key, &sc.c.version) {
		if sc.full = !sc.mayCache(); !sc.full {
			return
		}
	}
	sc.stopped, sc.c.last = true, append(sc.c.last[:0], key...)
}

// mayCache reports whether the scan may continue with its cursor. Only scans that miss the cache use up the allowance.
func (sc *scan) mayCache() bool {
	if sc.uncached || sc.unmetered < cachedScanBytes.Get() {
		return true
	}
	passed, before := sc.unmetered, sc.missed
	sc.unmetered, sc.missed = 0, missedBytes(sc.c.it)
	// The cache holds blocks uncompressed, and Pebble counts their size in the file.
	return sc.missed == before || sc.v.e.scans.spend(max(passed, sc.missed-before))
}

// missedBytes returns how much an iterator has read from files.
func missedBytes(it iterator) int {
	s := it.Stats().InternalStats
	return int(s.BlockBytes - s.BlockBytesInCache)
}

// skip reports a version that is not passed to fn.
func (sc *scan) skip(key []byte) {
	if sc.skipped != nil && !sc.skipped(key) {
		sc.stopped, sc.c.last = true, append(sc.c.last[:0], key...)
	}
}

// emitRecord emits a record, unless it is a tombstone.
func (sc *scan) emitRecord(key []byte, rev ids.Revision, record []byte) error {
	sc.unmetered += keyBytes + len(record)
	if isTombstone(record) {
		sc.skip(key)
		return nil
	}
	if sc.need != needKeys {
		if err := decodeVersion(record, rev, &sc.c.version); err != nil {
			return sc.v.e.corrupt("%s: %w", ids.KeyString(key), err)
		}
		if sc.need != needValues {
			sc.unused += len(sc.c.version.Value)
			sc.c.version.Value = nil
		}
	}
	sc.emit(key)
	return nil
}

// emitCurrent emits the iterator's record, unless it is a tombstone.
func (sc *scan) emitCurrent(key []byte, rev ids.Revision) error {
	record, err := sc.v.recordFor(sc.c.it, sc.need)
	if err != nil {
		return err
	}
	return sc.emitRecord(key, rev, record)
}

// trusts reports whether an entry is the version that the scan has to see.
func (sc *scan) trusts(en *indexEntry) bool {
	return !en.unsure && en.mod <= sc.at && en.ticket <= sc.v.settled
}

// lookUp emits the keys of index entries.
func (sc *scan) lookUp(entries []indexEntry) error {
	c := sc.c
	for i := 0; i < len(entries) && !sc.stopped; i++ {
		en := &entries[i]
		if sc.need != needValues && sc.trusts(en) {
			c.version = Version{Mod: en.mod, Create: en.create, Version: en.version, Lease: en.lease, Op: en.op}
			sc.emit(en.key)
			continue
		}
		if !sc.seek(en.key) {
			if err := c.it.Error(); err != nil {
				return err
			}
			continue
		}
		key, rev, valid := splitVersionKey(c.it.Key())
		if !valid {
			return sc.v.e.corrupt("bad version key %x", c.it.Key())
		}
		if err := sc.emitCurrent(key, rev); err != nil {
			return err
		}
	}
	return nil
}

// seek moves to the version of a key that the scan has to see, and reports whether there is one.
func (sc *scan) seek(key []byte) bool {
	c := sc.c
	sc.v.key = appendVersionKey(sc.v.key[:0], key, sc.at)
	if !sc.uncached {
		c.unbound()
		return c.it.SeekPrefixGE(sc.v.key)
	}
	c.lower = appendPrefix(c.lower[:0], key)
	c.upper = appendPrefix(c.upper[:0], c.lower) // lower is also the next addressed key
	c.it.SetBounds(c.lower, c.upper)
	return c.it.SeekGE(sc.v.key)
}

// stepThrough reads a span with the iterator. If the index would have saved much of that, the keys that it
// has passed are indexed for the next scan.
func (sc *scan) stepThrough(span ids.Span) (err error) {
	c := sc.c
	c.bound(span)
	steps, live, unused := stepsOf(c.it), sc.live, sc.unused
	if sc.reverse {
		err = sc.backward(c.it)
	} else {
		err = sc.forward(c.it)
	}
	if err = cmp.Or(err, c.it.Error()); err != nil {
		return err
	}
	avoidable := stepsOf(c.it) - steps
	switch sc.need {
	case needRevisions:
		avoidable += (sc.unused - unused) / stepBytes
	case needKeys, needValues: // the others load values only for their first bytes
		avoidable = wastedSteps(avoidable, sc.live-live)
	}
	switch {
	case avoidable < indexAfterSteps:
		return nil
	case sc.stopped && sc.reverse:
		span.Start = c.last
	case sc.stopped:
		span.End = ids.Next(c.last)
	}
	sc.v.e.wantIndexed(span, sc.need)
	return nil
}

// stepsOf returns how many records an iterator has stepped over, including those that GC has deleted.
func stepsOf(it iterator) int {
	s := it.Stats()
	return s.ForwardStepCount[pebble.InternalIterCall] + s.ReverseStepCount[pebble.InternalIterCall]
}

// wastedSteps returns the steps beyond what live keys take: one each, and one more to skip old versions.
func wastedSteps(steps, live int) int { return steps - 2*live }

func (sc *scan) forward(it iterator) error {
	var seek []byte
	steps := 0 // over versions newer than at, of the key the iterator is on
	for ok := it.First(); ok; {
		key, rev, valid := splitVersionKey(it.Key())
		if !valid {
			return sc.v.e.corrupt("bad version key %x", it.Key())
		}
		if rev > sc.at {
			if sc.skip(key); sc.stopped {
				return nil
			}
			// The next version may belong to another key, so the number of steps is a guess. A seek is
			// correct in any case.
			if steps++; steps < stepsBeforeSeek {
				ok = it.Next()
				continue
			}
			steps = 0
			seek = appendVersionKey(seek[:0], key, sc.at)
			ok = it.SeekGE(seek)
			continue
		}
		steps = 0
		if err := sc.emitCurrent(key, rev); err != nil || sc.stopped {
			return err
		}
		ok = it.NextPrefix()
	}
	return nil
}

// backward reads each key's versions from the oldest to the newest. It keeps the last one at or below the
// revision, and emits it when the iterator has left the key.
func (sc *scan) backward(it iterator) error {
	r := reverseKey{need: sc.need}
	for ok := it.Last(); ok && !sc.stopped; {
		var err error
		if ok, err = r.collect(sc.v, it, sc.at); err == nil && r.rev != 0 {
			err = sc.emitRecord(r.prefix[:len(r.prefix)-1], r.rev, r.record)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reverseKey has the relevant version of one key. It is a copy, because the iterator has left that key.
type reverseKey struct {
	need                 need
	prefix, record, seek []byte
	rev                  ids.Revision // 0: all versions are too new
}

// collect starts at a key's oldest version and leaves the iterator before the key. ok is false at the end of
// the span.
func (r *reverseKey) collect(v *View, it iterator, at ids.Revision) (ok bool, err error) {
	r.rev = 0
	for steps := 0; ; steps++ {
		key, rev, valid := splitVersionKey(it.Key())
		if !valid {
			return false, v.e.corrupt("bad version key %x", it.Key())
		}
		if steps == 0 {
			r.prefix = appendPrefix(r.prefix[:0], key)
		} else if !bytes.Equal(key, r.prefix[:len(r.prefix)-1]) {
			return true, nil
		}
		if rev > at {
			return it.SeekLT(r.prefix), it.Error()
		}
		record, err := v.recordFor(it, r.need)
		if err != nil {
			return false, err
		}
		r.rev, r.record = rev, append(r.record[:0], record...)
		if steps == stepsBeforeSeek {
			return r.jump(v, it, at)
		}
		if !it.Prev() {
			return false, it.Error()
		}
	}
}

// jump seeks the relevant version instead of stepping to it.
func (r *reverseKey) jump(v *View, it iterator, at ids.Revision) (ok bool, err error) {
	r.seek = appendVersionKey(r.seek[:0], r.prefix[:len(r.prefix)-1], at)
	if !it.SeekGE(r.seek) {
		return false, v.lost(it, r.prefix)
	}
	key, rev, valid := splitVersionKey(it.Key())
	if !valid || !bytes.Equal(key, r.prefix[:len(r.prefix)-1]) {
		return false, v.lost(it, r.prefix)
	}
	record, err := v.recordFor(it, r.need)
	if err != nil {
		return false, err
	}
	r.rev, r.record = rev, append(r.record[:0], record...)
	return it.SeekLT(r.prefix), it.Error()
}

// lost returns the error for a seek that does not find a version that was just there.
func (v *View) lost(it iterator, key []byte) error {
	if err := it.Error(); err != nil {
		return err
	}
	return v.e.corrupt("%s: a version vanished during a scan", ids.KeyString(key))
}
