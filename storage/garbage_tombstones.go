package storage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// Pebble estimates how much a table deletes, but not where. A small table can span the whole keyspace, and delete
// only one prefix. Without the exact place, clean data would look dirty, and the deleted prefix nearly clean. Pebble also
// assumes that the deleted values compress as well as the tombstones do, which can be off by a factor of 25.

// tombstones are some of Pebble's tombstones in one table. The fields say what they hide, in the units that are known.
type tombstones struct {
	first, last []byte // engine keys

	rawBytes  float64 // of records, before compression; garbage collection states the size of what it deletes
	records   float64 // of unknown size
	fileBytes float64 // of tables, without their separated values; this is Pebble's estimate for range tombstones
}

// hiddenIn returns the bytes on the disk that the tombstones hide, if all of them are above one table.
func (t *tombstones) hiddenIn(beneath *liveSizes) float64 {
	share := t.rawBytes / float64(max(beneath.rawBytes, 1))
	share += t.records / float64(max(beneath.records, 1))
	share += t.fileBytes / float64(max(beneath.fileBytes, 1))
	return share * float64(beneath.stored())
}

// tombstoneSamples is the number of places at which a table's point tombstones are recorded. When a span is rewritten,
// the table is cut at its bounds, and the rest is sampled again.
const tombstoneSamples = 256

// locateTombstones reads a table's tombstones, if that takes less than they delete. Otherwise it assumes that they are
// spread over the table. After an error, which Pebble's own reads of the table will report, it relies on Pebble's estimate.
func locateTombstones(e *Engine, t *tableSummary) []tombstones {
	estimate := tombstones{first: t.first, last: t.last, rawBytes: t.pointEstimate, fileBytes: t.rangeEstimate}
	if t.excised {
		return []tombstones{estimate} // its file also has tombstones that no longer exist
	}
	var found []tombstones
	err := readTable(e.fs, e.fs.PathJoin(e.dir, t.files[0]), func(r *sstable.Reader) error {
		p, err := r.ReadPropertiesBlock(context.Background(), nil)
		if err != nil {
			return err
		}
		points := tombstones{
			first: t.first, last: t.last,
			rawBytes: float64(p.RawPointTombstoneKeySize + p.RawPointTombstoneValueSize),
			records:  float64(p.NumPointDeletions() - p.NumSizedDeletions),
		}
		mostlyTombstones := 2*p.NumDeletions > p.NumEntries
		if found, err = listRangeTombstones(r, t.rangeEstimate); err != nil {
			return err
		}
		if !mostlyTombstones && points.rawBytes < float64(t.fileBytes) {
			found = append(found, points)
			return nil
		}
		samples, err := samplePointTombstones(r, points)
		found = append(found, samples...)
		return err
	})
	if err != nil {
		return []tombstones{estimate}
	}
	return found
}

// skipSeparatedValues makes a table's iterator return an empty value for each separated one. Pebble's own context for
// that purpose formats each reference as text, which took 3% of a busy node's CPU time.
var skipSeparatedValues = sstable.TableBlobContext{BlobHandleFn: returningZero(sstable.DebugHandlesBlobContext.BlobHandleFn)}

// returningZero returns a function of the same type as its argument, whose result type is internal to Pebble.
func returningZero[H, V any](func(H, []byte) V) func(H, []byte) V {
	return func(H, []byte) (zero V) { return zero }
}

// samplePointTombstones divides all point tombstones of a table into groups that delete about equally much.
func samplePointTombstones(r *sstable.Reader, all tombstones) (samples []tombstones, _ error) {
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, skipSeparatedValues)
	if err != nil {
		return nil, err
	}
	var group tombstones
	for kv := it.First(); kv != nil; kv = it.Next() {
		switch kv.Kind() {
		case pebble.InternalKeyKindDelete:
			group.records++
		case pebble.InternalKeyKindDeleteSized:
			recordBytes, _ := binary.Uvarint(kv.InPlaceValue()) // is empty once the record has been dropped
			group.rawBytes += float64(recordBytes)
		default:
			continue
		}
		group.rawBytes += float64(len(kv.K.UserKey))
		if group.first == nil {
			// One key stands for the group, whose span may include clean data.
			group.first = bytes.Clone(kv.K.UserKey)
			group.last = group.first
		}
		if group.rawBytes > all.rawBytes/tombstoneSamples || group.records > all.records/tombstoneSamples {
			samples = append(samples, group)
			group = tombstones{}
		}
	}
	if group.first != nil {
		samples = append(samples, group)
	}
	return samples, errors.Join(it.Error(), it.Close())
}

// listRangeTombstones divides Pebble's estimate equally among the range tombstones of a table.
func listRangeTombstones(r *sstable.Reader, estimate float64) (found []tombstones, _ error) {
	it, err := r.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if it == nil {
		return nil, err
	}
	defer it.Close()
	span, err := it.First()
	for ; span != nil; span, err = it.Next() {
		found = append(found, tombstones{first: bytes.Clone(span.Start), last: bytes.Clone(span.End)})
	}
	for i := range found {
		found[i].fileBytes = estimate / float64(len(found))
	}
	return found, err
}
