package storage

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// appendStatsKey appends the key of one record of a replica's statistics. These sort after the log, where earlier
// releases never read them, but delete them with the replica.
func appendStatsKey(dst []byte, r ids.RangeID, number uint64) []byte {
	dst = binary.BigEndian.AppendUint64(append(dst, classRangeID), uint64(r))
	return append(binary.BigEndian.AppendUint64(append(dst, kindStats), number), 0)
}

// Track makes the batch maintain the statistics of a replica: ApplyWrites and Engine.DeleteSpan add their versions to t,
// and SetApplied stores it. The batch must then be committed. If t is nil, or without Track, SetApplied invalidates the
// stored statistics.
func (b *Batch) Track(r ids.RangeID, t *rangestats.Table) { b.tracked, b.stats = r, t }

// appendStats appends the trailer of a replica's applied record, and writes the rest of its statistics.
func (b *Batch) appendStats(dst []byte, r ids.RangeID, a Applied) []byte {
	if b.stats == nil || b.tracked != r {
		return dst
	}
	return b.stats.Save(dst, a.Collected < a.GCFloor, func(number uint64, record []byte) {
		b.key = appendStatsKey(b.key[:0], r, number)
		b.set(b.key, record)
	})
}

// countWrites adds the versions of a valid write set to t.
func countWrites(t *rangestats.Table, writeSet []byte) error {
	r, err := readWrites(writeSet)
	for err == nil && r.left > 0 {
		var k, record []byte
		if _, k, record, _, err = r.next(); err != nil || k[0] != classUser {
			continue
		}
		key, rev, _ := splitVersionKey(k)
		var w rangestats.Write
		if w, err = writeOf(len(k), record, rev); err == nil {
			t.Add(key, w)
		}
	}
	return err
}

// writeOf returns the effect of a record, together with the versions of the same revision that it has replaced.
func writeOf(keyLen int, record []byte, rev ids.Revision) (rangestats.Write, error) {
	var v Version
	replaced, err := decodeVersions(record, rev, &v)
	w := rangestats.Write{Revision: rev, Bytes: int64(keyLen + len(record))}
	if v.Lineage.Prev != 0 {
		w.Replaces = int64(keyLen) + int64(v.Lineage.PrevSize)
	}
	for ; err == nil; replaced, err = nextReplaced(replaced, rev, &v) {
		if w.Keys += rangestats.KeysAdded(v.Tombstone, v.Version); len(replaced) == 0 {
			break
		}
	}
	return w, err
}

// countTombstone counts a tombstone that a span deletion writes.
func (b *Batch) countTombstone(key []byte, rev ids.Revision, size int) {
	if b.stats != nil {
		b.stats.Add(key, rangestats.Write{Revision: rev, Keys: -1, Bytes: int64(size)})
	}
}

// untrack gives up the statistics of a span that gets tombstones before b is committed: in the batch early, or before a
// crash if that is nil. In between, the stored statistics would not match the data, so early deletes them.
func (b *Batch) untrack(span ids.Span, early *Batch) {
	if b.stats == nil {
		return
	}
	if b.stats.Invalidate(span); early != nil {
		early.delete(appendStatsKey(nil, b.tracked, 0))
	}
}

// Stats returns the stored statistics of a replica of user keys. They are unknown unless they match its applied index
// and its span.
func (v *View) Stats(r ids.RangeID, span ids.Span) (*rangestats.Table, error) {
	record, _, err := v.exact(appendRangeKey(nil, r, kindApplied))
	if err != nil {
		return nil, err
	}
	var a Applied
	var trailer []byte
	if decodeApplied(record, &a) == nil {
		trailer = record[min(len(record), len(appendApplied(nil, a))):]
	}
	t, err := rangestats.Load(span, trailer, func(number uint64) ([]byte, error) {
		record, _, err := v.exact(appendStatsKey(nil, r, number))
		return record, err
	})
	if err == nil {
		t.Resume(a.Collected, a.GCFloor)
	}
	return t, err
}

// ScanStats passes the versions of a builder's span to it, until pace fails. It loads no separated value.
func (v *View) ScanStats(to *rangestats.Builder, pace func(bytes int) error) error {
	c, err := v.uncachedCursor()
	if err != nil {
		return err
	}
	defer c.it.Close() // the scan reports its errors
	c.bound(to.Span())
	for ok := c.it.First(); ok; ok = c.it.Next() {
		key, rev, valid := splitVersionKey(c.it.Key())
		if !valid {
			return v.e.corrupt("bad version key %x", c.it.Key())
		}
		value := c.it.LazyValue()
		size := len(c.it.Key()) + value.Len()
		var record []byte
		if !to.Older(key) && attributeAt(c.it) == 0 {
			if record, err = v.record(c.it); err != nil {
				return v.e.wrap(err)
			}
		}
		if err := pace(size); err != nil || !to.Add(key, rev, size, isTombstone(record)) {
			return err
		}
	}
	return v.e.wrap(c.it.Error())
}

// ScanChanges calls fn, in key order and until it returns false, with each key's newest version in (from, to]. It loads
// no separated value, so a live version that has one gets only Mod. added is set if the versions prove that the key was
// not live at from. Value is always nil. The arguments of fn are valid only during the call.
func (v *View) ScanChanges(span ids.Span, from, to ids.Revision, fn func(key []byte, newest *Version, added bool) bool) (err error) {
	if span = span.Intersect(ids.UserSpace); span.Empty() || to <= from {
		return nil
	}
	it, err := v.filtered(span, from+1, to)
	if err != nil {
		return err
	}
	defer func() { err = v.e.wrap(errors.Join(err, it.Error(), it.Close())) }()
	var seek, key []byte
	var ver Version
	for ok := it.First(); ok; {
		found, rev, valid := splitVersionKey(it.Key())
		switch {
		case !valid:
			return v.e.corrupt("bad version key %x", it.Key())
		case rev <= from || bytes.Equal(found, key):
			ok = it.NextPrefix()
			continue
		case rev > to:
			seek = appendVersionKey(seek[:0], found, to)
			ok = it.SeekGE(seek)
			continue
		}
		if err := v.decode(it, needKeys, &ver); err != nil {
			return err
		}
		key, ver.Value = append(key[:0], found...), nil
		// Without a link, the first version may have replaced a live one in the same transaction.
		added := ver.Create > from && ver.Lineage.Unbroken
		if added { // unless an earlier incarnation of the key was deleted after from
			seek = appendVersionKey(seek[:0], key, ver.Create-1)
			if ok = it.SeekGE(seek); ok {
				found, rev, _ = splitVersionKey(it.Key())
				added = rev <= from || !bytes.Equal(found, key)
			}
		}
		if it.Error() != nil || !fn(key, &ver, added) {
			break
		}
	}
	return nil
}

// Audit makes the next Hash of a range of user keys also compare its stored statistics with its versions.
func (x *Export) Audit() (*rangestats.Audit, error) {
	stored, err := x.v.Stats(x.State.Descriptor.ID, x.State.Descriptor.Span)
	if err != nil {
		return nil, err
	}
	x.audit = rangestats.NewAudit(stored)
	return x.audit, nil
}
