package rangegroup

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// DataSize is the size of a range: all versions of its keys and values, before compression. Unlike disk usage, it is
// the same on all replicas, and does not change with flushes and compactions.
//
// A replica measures it by scanning its data once, in FindSplitKey, and then tracks its writes and garbage collections.
// It must scan again after a restart, a split, a merge or a snapshot.
type DataSize struct {
	// SplitPoint has Keys and Middle as of the last scan. Bytes is current, and History is a lower bound.
	SplitPoint
	// Added is the number of bytes written since the last scan.
	Added uint64
	// Measured is false while Bytes is only an estimate, which may be far too low.
	Measured bool
}

// sizeTracker keeps the size of a replica current.
type sizeTracker struct {
	added, collected atomic.Int64 // bytes since the replica was opened
	// collections rises before and after each garbage collection, so it is odd during one.
	collections atomic.Int64
	base        atomic.Pointer[sizeBase] // nil: the data was replaced
}

// sizeBase is the size of a span at a time when the tracker's counters had the given values.
type sizeBase struct {
	SplitPoint
	span             ids.Span
	added, collected int64
	measured         bool
}

func (t *sizeTracker) newBase(span ids.Span) *sizeBase {
	return &sizeBase{span: span, added: t.added.Load(), collected: t.collected.Load()}
}

// sizeBase returns the result of the replica's last scan. Without one, it starts from the size on disk.
func (r *Replica) sizeBase() *sizeBase {
	old, span := r.size.base.Load(), r.shared.Load().desc.Span
	if old != nil && old.span.Covers(span) && span.Covers(old.span) {
		return old
	}
	base := r.size.newBase(span)
	base.Bytes = r.host.Size(r.id)
	r.size.base.CompareAndSwap(old, base)
	return base
}

// DataSize returns the size of a local replica, without reading its data.
func (h *Host) DataSize(id ids.RangeID) DataSize {
	r := h.replicas.Get(id)
	if r == nil {
		return DataSize{}
	}
	base := r.sizeBase()
	s := DataSize{SplitPoint: base.SplitPoint, Added: uint64(r.size.added.Load() - base.added), Measured: base.measured}
	s.Bytes += s.Added
	s.Bytes -= min(s.Bytes, uint64(r.size.collected.Load()-base.collected))
	s.History = s.Bytes - min(s.Bytes, base.Bytes-base.History+s.Added)
	return s
}

// FindSplitKey scans all keys of a local replica. The result becomes the baseline of DataSize.
func (h *Host) FindSplitKey(id ids.RangeID) (_ SplitPoint, err error) {
	r := h.replicas.Get(id)
	if r == nil {
		return SplitPoint{}, &ids.WrongRangeError{Range: id}
	}
	old, collections := r.sizeBase(), r.size.collections.Load()
	base := r.size.newBase(old.span)
	view := h.engine.View()
	defer view.Close()
	if base.SplitPoint, err = findSplit(view, base.span); err != nil {
		return SplitPoint{}, err
	}
	// Versions that a concurrent garbage collection removes may be missing from the view, and then be subtracted a
	// second time.
	base.measured = collections%2 == 0 && collections == r.size.collections.Load()
	r.size.base.CompareAndSwap(old, base)
	return base.SplitPoint, nil
}
