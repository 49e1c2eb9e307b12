package storage

import (
	"bytes"
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// View is a pinned read of the engine. It sees exactly what was committed when it was made. Make one per
// request or batch of requests. Its first iterator is opened at once and used for all reads. It opens further
// ones, with the same state, only for reads in the callback of a scan.
//
// A view keeps memtables and tables alive, so close it soon. It may be used by one goroutine at a time.
type View struct {
	e       *Engine
	cursors []*cursor // cursors[0] pins the view
	err     error     // error of the first iterator
	key     []byte
	settled uint64 // the view has all commits up to this ticket of the key index
}

// cursor is an iterator and its use.
type cursor struct {
	it      iterator
	busy    bool // a scan is using it
	bounded bool // it has bounds, which point reads must lift
	lower   []byte
	upper   []byte

	// These are the buffers of a scan.
	entries []indexEntry
	version Version
	last    []byte
}

// bound limits the cursor to a span of addressed keys.
func (c *cursor) bound(span ids.Span) {
	c.lower, c.upper = appendPrefix(c.lower[:0], span.Start), appendPrefix(c.upper[:0], span.End)
	c.it.SetBounds(c.lower, c.upper)
	c.bounded = true
}

func (c *cursor) unbound() {
	if c.bounded {
		c.it.SetBounds(nil, nil)
		c.bounded = false
	}
}

var viewPool = sync.Pool{New: func() any { return new(View) }}

// View pins the present state. If that fails, the first read returns the error.
func (e *Engine) View() *View {
	v := viewPool.Get().(*View)
	v.e = e
	v.settled = e.index.settled.Load()
	it, err := dbOf(e).NewIter(&pebble.IterOptions{UseL6Filters: true})
	if v.err = e.wrap(err); v.err != nil {
		return v
	}
	// A failed engine may hold commits that were never durable, or have dropped keys after a read error. So this check
	// has to follow the pin.
	v.err = e.Err()
	if cap(v.cursors) > 0 { // the pool keeps a view's first cursor for its buffers
		v.cursors = v.cursors[:1]
		v.cursors[0].it = it
		return v
	}
	v.cursors = append(v.cursors, &cursor{it: it})
	return v
}

// Close releases the pinned state. Call it exactly once: the view returns to a pool, so a second call could close
// another caller's view.
func (v *View) Close() {
	if v.e == nil {
		return
	}
	for _, c := range v.cursors {
		_ = c.it.Close() // its errors were reported by the reads
		c.it, c.busy, c.bounded, c.version.Value = nil, false, false, nil
	}
	v.cursors = v.cursors[:0]
	v.e, v.err = nil, nil
	viewPool.Put(v)
}

// cursor returns a cursor that is not in use.
func (v *View) cursor() (*cursor, error) {
	if v.err != nil {
		return nil, v.err
	}
	if v.e == nil {
		return nil, errViewClosed
	}
	v.e.warmUp.countRead(v.e)
	for _, c := range v.cursors {
		if !c.busy {
			return c, nil
		}
	}
	it, err := pinOf(v).Clone(pebble.CloneOptions{})
	if err != nil {
		return nil, v.e.wrap(err)
	}
	c := &cursor{it: it, bounded: true} // the clone has the bounds of the first
	v.cursors = append(v.cursors, c)
	return c, nil
}

// points returns a cursor without bounds, for reads of single keys.
func (v *View) points() (*cursor, error) {
	c, err := v.cursor()
	if err == nil {
		c.unbound()
	}
	return c, err
}

// over returns a cursor for a span of addressed keys.
func (v *View) over(span ids.Span) (*cursor, error) {
	c, err := v.cursor()
	if err == nil {
		c.bound(span)
	}
	return c, err
}

// within returns a cursor with the bounds that the caller's function sets in c.lower and c.upper.
func (v *View) within(bounds func(c *cursor)) (*cursor, error) {
	c, err := v.cursor()
	if err != nil {
		return nil, err
	}
	bounds(c)
	c.it.SetBounds(c.lower, c.upper)
	c.bounded = true
	return c, nil
}

var errViewClosed = errors.New("storage: read of a closed view")

// Get returns the newest version at or below a revision. found is false if there is none or if it is a
// tombstone. The caller owns the value.
func (v *View) Get(key []byte, at ids.Revision, opt ScanOptions) (ver Version, found bool, err error) {
	if at <= 0 {
		return Version{}, false, nil
	}
	c, err := v.points()
	if err != nil {
		return Version{}, false, err
	}
	v.key = appendVersionKey(v.key[:0], key, at)
	found, err = v.first(c.it, v.key, opt.need(), &ver)
	if err != nil || !found || ver.Tombstone {
		return Version{}, false, err
	}
	ver.Lineage.Size = 0 // it may have a successor already
	if opt.need() != needValues {
		ver.Value = nil
	} else {
		ver.Value = append([]byte{}, ver.Value...)
	}
	return ver, true, nil
}

// Latest returns the newest version of a key without its value. It may be a tombstone. found is false only if
// the key has no version at all: it never existed, or GC has removed its tombstone.
func (v *View) Latest(key []byte) (ver Version, found bool, err error) {
	c, err := v.points()
	if err != nil {
		return Version{}, false, err
	}
	v.key = appendPrefix(v.key[:0], key)
	found, err = v.first(c.it, v.key, needVersions, &ver)
	ver.Value = nil
	return ver, found, err
}

// LatestValue is Latest with the value, which the caller owns.
func (v *View) LatestValue(key []byte) (ver Version, found bool, err error) {
	c, err := v.points()
	if err != nil {
		return Version{}, false, err
	}
	v.key = appendPrefix(v.key[:0], key)
	found, err = v.first(c.it, v.key, needValues, &ver)
	if found && !ver.Tombstone {
		ver.Value = append([]byte{}, ver.Value...)
	}
	return ver, found, err
}

// first decodes the first version at or after an engine key that has the key's prefix. The value aliases the
// iterator's.
func (v *View) first(it iterator, engineKey []byte, n need, ver *Version) (bool, error) {
	if !it.SeekPrefixGE(engineKey) {
		return false, v.e.wrap(it.Error())
	}
	err := v.decode(it, n, ver)
	return err == nil, err
}

// decode decodes the iterator's version. With needKeys, a live version that is stored apart from its key gets only Mod.
func (v *View) decode(it iterator, n need, ver *Version) error {
	key, rev, ok := splitVersionKey(it.Key())
	if !ok {
		return v.e.corrupt("bad version key %x", it.Key())
	}
	if n == needKeys && attributeAt(it) != 0 {
		*ver = Version{Mod: rev}
		return nil
	}
	record, err := v.recordFor(it, n)
	if err != nil {
		return v.e.wrap(err)
	}
	if err := decodeVersion(record, rev, ver); err != nil {
		return v.e.corrupt("%s: %w", ids.KeyString(key), err)
	}
	ver.Lineage.Size = uint32(len(record))
	return nil
}

// exact returns the value of a key without versions. The caller owns it.
func (v *View) exact(engineKey []byte) ([]byte, bool, error) {
	c, err := v.points()
	if err != nil {
		return nil, false, err
	}
	if !c.it.SeekPrefixGE(engineKey) {
		return nil, false, v.e.wrap(c.it.Error())
	}
	if !bytes.Equal(c.it.Key(), engineKey) {
		return nil, false, nil
	}
	value, err := v.record(c.it)
	if err != nil {
		return nil, false, v.e.wrap(err)
	}
	return append([]byte{}, value...), true, nil
}

// GetSystem returns the value of an addressed system key. The caller owns it.
func (v *View) GetSystem(key []byte) ([]byte, bool, error) {
	v.key = appendPrefix(v.key[:0], key)
	return v.exact(v.key)
}

// GetKeyed returns a value of state by user key (see WriteSet.PutKeyed). The caller owns it.
func (v *View) GetKeyed(kind byte, key, suffix []byte) ([]byte, bool, error) {
	v.key = appendKeyedKey(v.key[:0], kind, key, suffix)
	return v.exact(v.key)
}

// ScanSystem calls fn for the system keys of a span in order, until fn returns false. Key and value are valid
// only during the call.
func (v *View) ScanSystem(span ids.Span, fn func(key, value []byte) (more bool)) error {
	span = span.Intersect(ids.SystemSpan)
	if span.Empty() {
		return nil
	}
	c, err := v.over(span)
	if err != nil {
		return err
	}
	return v.plainScan(c, func(k, value []byte) (bool, error) {
		key, ok := splitSystemKey(k)
		if !ok {
			return false, v.e.corrupt("bad system key %x", k)
		}
		return fn(key, value), nil
	})
}

// ScanKeyed calls fn for the state by user key of one kind in a span, until fn returns false. It is sorted by
// key, then by suffix. The arguments of fn are valid only during the call.
func (v *View) ScanKeyed(kind byte, span ids.Span, fn func(key, suffix, value []byte) (more bool)) error {
	if span.Empty() {
		return nil
	}
	c, err := v.within(func(c *cursor) {
		c.lower = appendKeyedBound(c.lower[:0], kind, span.Start)
		c.upper = appendKeyedBound(c.upper[:0], kind, span.End)
	})
	if err != nil {
		return err
	}
	var buf []byte
	return v.plainScan(c, func(k, value []byte) (bool, error) {
		_, key, suffix, ok := splitKeyedKey(buf[:0], k)
		if !ok {
			return false, v.e.corrupt("bad key %x in the class by user key", k)
		}
		buf = key
		return fn(key, suffix, value), nil
	})
}

// plainScan calls fn for all engine keys within the cursor's bounds.
func (v *View) plainScan(c *cursor, fn func(key, value []byte) (bool, error)) error {
	c.busy = true
	defer func() { c.busy = false }()
	for ok := c.it.First(); ok; ok = c.it.Next() {
		value, err := v.record(c.it)
		if err != nil {
			return v.e.wrap(err)
		}
		more, err := fn(c.it.Key(), value)
		if err != nil || !more {
			return err
		}
	}
	return v.e.wrap(c.it.Error())
}

// Versions calls fn for every version in (from, to] of the keys of a span, with tombstones and replaced
// versions, until fn returns false. Keys are in order, and each key's versions are sorted from new to old.
// Blocks and tables without such versions are not read. Key and version are valid only during the call.
func (v *View) Versions(span ids.Span, from, to ids.Revision, fn func(key []byte, ver *Version) (more bool)) error {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() || to <= from {
		return nil
	}
	it, err := v.filtered(span, from+1, to)
	if err != nil {
		return err
	}
	return v.e.wrap(errors.Join(v.versions(it, from, to, needValues, fn), it.Error(), it.Close()))
}

// VersionsOf is Versions for some user keys, which must be sorted and distinct. It does not visit the keys between them.
func (v *View) VersionsOf(keys [][]byte, from, to ids.Revision, fn func(key []byte, ver *Version) (more bool)) error {
	if len(keys) == 0 || to <= from {
		return v.err
	}
	it, err := v.filtered(ids.UserSpace, from+1, to)
	if err != nil {
		return err
	}
	more := true
	each := func(key []byte, ver *Version) bool {
		more = fn(key, ver)
		return more
	}
	var lower, upper []byte
	for i := 0; i < len(keys) && more && err == nil; i++ {
		lower = appendPrefix(lower[:0], keys[i])
		upper = appendPrefix(upper[:0], lower) // lower is also the next addressed key
		it.SetBounds(lower, upper)
		err = errors.Join(v.versions(it, from, to, needValues, each), it.Error())
	}
	return v.e.wrap(errors.Join(err, it.Close()))
}

// versions steps through the versions in (from, to]. With needKeys it loads no record, and sets only Mod.
func (v *View) versions(it iterator, from, to ids.Revision, n need, fn func(key []byte, ver *Version) (more bool)) error {
	var ver Version
	var seek []byte
	tooNew := 0 // versions in a row
	for ok := it.First(); ok; {
		key, rev, valid := splitVersionKey(it.Key())
		switch {
		case !valid:
			return v.e.corrupt("bad version key %x", it.Key())
		case rev <= from:
			tooNew, ok = 0, it.NextPrefix()
			continue
		case rev > to:
			if tooNew++; tooNew < tooNewMax {
				ok = it.Next()
				continue
			}
			tooNew, seek = 0, appendVersionKey(seek[:0], key, to)
			ok = it.SeekGE(seek)
			continue
		}
		if tooNew = 0; n == needKeys {
			ver.Mod = rev
			ok = fn(key, &ver) && it.Next()
			continue
		}
		record, err := v.record(it)
		if err != nil {
			return err
		}
		more, err := eachVersion(key, record, rev, &ver, fn)
		if err != nil {
			return v.e.corrupt("%s: %w", ids.KeyString(key), err)
		}
		if !more {
			return nil
		}
		ok = it.Next()
	}
	return nil
}

// tooNewMax is the number of versions of a key after which a seek is cheaper than further steps.
const tooNewMax = 16

// filtered opens an iterator over a span of user keys that skips blocks without revisions in [from, to]. It
// may also return other revisions. It hides a deletion of a version only together with that version.
func (v *View) filtered(span ids.Span, from, to ids.Revision) (iterator, error) {
	if v.err != nil {
		return nil, v.err
	}
	filters := make([]pebble.BlockPropertyFilter, 1, 2)
	filters[0] = cockroachkvs.NewMVCCTimeIntervalFilter(uint64(from), uint64(to))
	it, err := pinOf(v).Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{
		LowerBound: appendPrefix(nil, span.Start), UpperBound: appendPrefix(nil, span.End), PointKeyFilters: filters,
	}})
	return it, v.e.wrap(err)
}
