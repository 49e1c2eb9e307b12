package storage

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// History calls fn for the history of a span that a compaction at floor leaves, up to revision to. That is
// every version in (floor, to], replaced ones too, and the last version of each key at or below floor. A
// tombstone below floor is left out. Keys are in order, and each key's versions are sorted from new to old.
// fn may return false to end the call. Key and version are valid only during the call.
//
// The view must have that history: its physical compaction floor may not be above floor.
func (v *View) History(
	span ids.Span,
	floor, to ids.Revision,
	fn func(key []byte, ver *Version) (more bool),
) error {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() {
		return nil
	}
	if v.err != nil {
		return v.err
	}
	it, err := pinOf(v).Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{
		LowerBound: appendPrefix(nil, span.Start), UpperBound: appendPrefix(nil, span.End),
	}})
	if err != nil {
		return v.e.wrap(err)
	}
	return v.e.wrap(errors.Join(v.history(it, floor, to, fn), it.Error(), it.Close()))
}

func (v *View) history(
	it iterator,
	floor, to ids.Revision,
	fn func(key []byte, ver *Version) (more bool),
) error {
	var ver Version
	var seek []byte
	tooNew := 0 // versions in a row
	for ok := it.First(); ok; {
		key, rev, valid := splitVersionKey(it.Key())
		if !valid {
			return v.e.corrupt("bad version key %x", it.Key())
		}
		if rev > to {
			if tooNew++; tooNew < tooNewMax {
				ok = it.Next()
				continue
			}
			tooNew, seek = 0, appendVersionKey(seek[:0], key, to)
			ok = it.SeekGE(seek)
			continue
		}
		tooNew = 0
		record, err := v.record(it)
		if err != nil {
			return err
		}
		if rev > floor {
			more, err := eachVersion(key, record, rev, &ver, fn)
			if err != nil {
				return v.e.corrupt("%s: %w", ids.KeyString(key), err)
			}
			if !more {
				return nil
			}
			ok = it.Next()
			continue
		}
		if rev == floor || !isTombstone(record) {
			if err := decodeVersion(record, rev, &ver); err != nil {
				return v.e.corrupt("%s: %w", ids.KeyString(key), err)
			}
			if !fn(key, &ver) {
				return nil
			}
		}
		ok = it.NextPrefix()
	}
	return nil
}

// Preceding calls fn with each key's newest version below rev, or with a tombstone if it has none, until fn returns
// false. It stops at the first key that has no version at rev. The keys must be ascending, so that one pass reads each
// block at most once. The version is valid only during the call.
func (v *View) Preceding(keys [][]byte, rev ids.Revision, fn func(key []byte, ver *Version) (more bool)) error {
	if len(keys) == 0 {
		return v.err
	}
	c, err := v.over(ids.Span{Start: keys[0], End: ids.Next(keys[len(keys)-1])})
	if err != nil {
		return err
	}
	c.busy = true
	defer func() { c.busy = false }()
	var seek []byte
	for _, key := range keys {
		if seek = appendVersionKey(seek[:0], key, rev); !c.it.SeekGE(seek) || !bytes.Equal(c.it.Key(), seek) {
			break
		}
		// Pebble turns consecutive ascending seeks into steps. A Next in between would prevent that.
		seek, c.version = appendVersionKey(seek[:0], key, rev-1), Version{Tombstone: true}
		if !c.it.SeekGE(seek) {
			err = v.e.wrap(c.it.Error())
		} else if found, _, valid := splitVersionKey(c.it.Key()); !valid || bytes.Equal(found, key) {
			err = v.decode(c.it, needValues, &c.version)
		}
		if err != nil || !fn(key, &c.version) {
			return err
		}
	}
	return v.e.wrap(c.it.Error())
}

// Revisions is Versions without loading any value: it calls fn once for each revision of a key, and sets only Mod.
func (v *View) Revisions(span ids.Span, from, to ids.Revision, fn func(key []byte, ver *Version) (more bool)) error {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() || to <= from {
		return nil
	}
	it, err := v.filtered(span, from+1, to)
	if err != nil {
		return err
	}
	return v.e.wrap(errors.Join(v.versions(it, from, to, needKeys, fn), it.Error(), it.Close()))
}

// VersionsAndPrevious is VersionsOf, but can also read the version that precedes those of a key, with a step instead of
// another seek. After the oldest version of a key it calls wanted. If that returns true, fn also gets the key's newest
// version at or below from, or a tombstone with a Mod of 0 if no such version exists.
func (v *View) VersionsAndPrevious(
	keys [][]byte, from, to ids.Revision, wanted func() bool, fn func(key []byte, ver *Version) (more bool),
) error {
	if to <= from {
		return v.err
	}
	c, err := v.points() // without a filter on revisions, which could hide the previous version
	if err != nil {
		return err
	}
	c.busy = true
	defer func() { c.busy = false }()
	var seek []byte
	for _, key := range keys {
		seek = appendVersionKey(seek[:0], key, to)
		found, ok := false, c.it.SeekPrefixGE(seek)
		for ; ok; ok = c.it.Next() {
			_, rev, valid := splitVersionKey(c.it.Key())
			if !valid {
				return v.e.corrupt("bad version key %x", c.it.Key())
			}
			if rev <= from {
				break
			}
			record, err := v.record(c.it)
			if err != nil {
				return v.e.wrap(err)
			}
			if found, err = eachVersion(key, record, rev, &c.version, fn); err != nil {
				return v.e.corrupt("%s: %w", ids.KeyString(key), err)
			} else if !found {
				return nil
			}
		}
		if err := c.it.Error(); err != nil {
			return v.e.wrap(err)
		}
		if !found || !wanted() {
			continue
		}
		if c.version = (Version{Tombstone: true}); ok {
			err = v.decode(c.it, needValues, &c.version)
		}
		if err != nil || !fn(key, &c.version) {
			return err
		}
	}
	return nil
}

// Previous returns a key's newest version below rev, or a tombstone if it has none. The caller owns the value. applied
// is false if the key has no version at rev itself.
func (v *View) Previous(key []byte, rev ids.Revision) (ver Version, applied bool, err error) {
	c, err := v.points()
	if err != nil {
		return Version{}, false, err
	}
	v.key = appendVersionKey(v.key[:0], key, rev)
	if !c.it.SeekPrefixGE(v.key) || !bytes.Equal(c.it.Key(), v.key) {
		return Version{}, false, v.e.wrap(c.it.Error())
	}
	if !c.it.Next() { // the seek has limited the iterator to this key
		return Version{Tombstone: true}, true, v.e.wrap(c.it.Error())
	}
	err = v.decode(c.it, needValues, &ver)
	ver.Value = bytes.Clone(ver.Value)
	return ver, true, err
}
