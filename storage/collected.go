package storage

import (
	"bytes"
	"encoding/binary"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The record of an unfinished collection is uvarint(generation), uvarint(floor), and an addressed key. Like the
// statistics, it sorts after the log, where earlier releases never read it, but delete it with the replica.

// SetCollectedBelow records that the keys of a range below end are collected up to a floor above Applied.Collected.
// The deletions must have been committed.
func (b *Batch) SetCollectedBelow(d *ids.Descriptor, end []byte, floor ids.Revision) {
	record := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(d.Generation)), uint64(floor))
	b.set(appendRangeKey(nil, d.ID, kindCollected), append(record, end...))
}

// CollectedBelow returns the last arguments of SetCollectedBelow. floor is 0 if there was no call, or if the range has
// changed since: it may have other data for these keys now.
func (v *View) CollectedBelow(d *ids.Descriptor) (end []byte, floor ids.Revision, err error) {
	record, found, err := v.exact(appendRangeKey(nil, d.ID, kindCollected))
	if !found {
		return nil, 0, err
	}
	var generation, to uint64
	if generation, record, err = uvarints1(record); err == nil {
		to, record, err = uvarints1(record)
	}
	if err != nil || ids.Generation(generation) != d.Generation {
		return nil, 0, err
	}
	return bytes.Clone(record), ids.Revision(to), nil
}
