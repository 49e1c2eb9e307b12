package agent

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

const (
	// A range's size on disk is measured again once its size has changed by 1/storedDrift. A range below that share of
	// the split size is not worth measuring.
	storedDrift = 16
	// Compactions and overwrites change it too, so it is also measured every storedRefresh. A measurement may visit all
	// tables, so a report has time for only storedRefreshesMax of those.
	storedRefresh      = time.Minute
	storedRefreshesMax = 8
)

// storedSize is the last measurement of a range's size on disk.
type storedSize struct {
	stored         uint64
	bytes          uint64  // before compression
	deletionPerKey float64 // the cost of deleting a live key
	generation     ids.Generation
	at             time.Time
}

// storedBytes estimates the disk space that a copy of a range takes, given its size before compression. 0 means unknown.
// It errs on the high side: it assumes that all unflushed data is the range's, and that new data does not compress.
func (r *reporter) storedBytes(last *storedSize, d *ids.Descriptor, size rangegroup.DataSize) uint64 {
	bytes := size.Bytes
	if bytes <= r.splitBytes/storedDrift {
		return 0
	}
	drift := max(bytes, last.bytes) - min(bytes, last.bytes)
	due := last.generation != d.Generation || drift > last.bytes/storedDrift
	if !due && r.refreshes < storedRefreshesMax && time.Since(last.at) >= storedRefresh {
		r.refreshes++
		due = true
	}
	if due {
		inTables, err := r.a.engine.SpanBytes(d.Span)
		if err != nil {
			return 0
		}
		unflushed := r.a.engine.Metrics().WALBytes / 2 // the other half is Raft's log
		*last = storedSize{stored: inTables + unflushed, bytes: bytes, generation: d.Generation, at: time.Now()}
		last.deletionPerKey = float64(r.a.engine.Deletion.SpanBytes(d.Span, size.LiveKeys)) / float64(max(size.LiveKeys, 1))
	}
	grown := bytes - min(bytes, last.bytes)
	return min(last.stored+grown, bytes)
}

// deletionBytes estimates what a copy of a range adds to its node's cost of deletion. A range that is not worth
// measuring is taken to have keys like the others here.
func (r *reporter) deletionBytes(last *storedSize, size rangegroup.DataSize, leasedBytes, stored uint64) uint64 {
	deletion := r.a.engine.Deletion
	if !deletion.Reserved() {
		return 0
	}
	if stored == 0 {
		return min(uint64(deletion.BytesPerKey()*float64(size.LiveKeys)), size.Bytes)
	}
	return uint64(last.deletionPerKey*float64(size.LiveKeys)) + leasedBytes
}
