package rangegroup

import "github.com/pontoon-kv/pontoon/proto/ids"

// DataSize is the size of a range: all versions of its keys and values, before compression. Unlike disk usage, it does
// not change with flushes and compactions.
type DataSize struct {
	// SplitPoint has Keys, Middle and Cuts as of the last FindSplitKey. Bytes is current, and History is an estimate.
	SplitPoint
	// Added is the number of bytes written since the last FindSplitKey.
	Added uint64
	// LiveKeys is current, unlike Keys.
	LiveKeys int64
	// Measured is false while Bytes is only an estimate, which may be far too low.
	Measured bool
}

// splitSearch is the result of a FindSplitKey.
type splitSearch struct {
	SplitPoint
	span    ids.Span
	written int64 // rangestats.Table.Written at that time
}

// DataSize returns the size of a local replica, without reading its data. A lease range has no statistics, so its size
// is that of the last FindSplitKey.
func (h *Host) DataSize(id ids.RangeID) (s DataSize) {
	r := h.replicas.Get(id)
	if r == nil {
		return s
	}
	last, span := r.stats.split.Load(), r.shared.Load().desc.Span
	if last != nil && last.span.Covers(span) && span.Covers(last.span) {
		s.SplitPoint, s.Measured = last.SplitPoint, true
	}
	if t := r.stats.table.Load(); t != nil {
		total, known := t.Total()
		if s.Added = uint64(total.Bytes); s.Measured {
			s.Added = uint64(max(t.Written()-last.written, 0))
		}
		if s.Bytes += s.Added; known {
			s.Bytes, s.History, s.Measured = uint64(total.Bytes), uint64(total.Bytes-total.Live), true
		}
	}
	s.LiveKeys = r.stats.liveKeys()
	if !s.Measured {
		s.Bytes = max(s.Bytes, h.Size(id))
	}
	return s
}

// FindSplitKey finds the middle of a local replica, which DataSize then reports. It scans the replica only if that is
// small, or has no statistics.
func (h *Host) FindSplitKey(id ids.RangeID) (_ SplitPoint, err error) {
	r := h.replicas.Get(id)
	if r == nil {
		return SplitPoint{}, &ids.WrongRangeError{Range: id}
	}
	s, t := &splitSearch{span: r.shared.Load().desc.Span}, r.stats.table.Load()
	var finder splitKeyFinder
	if t != nil {
		s.written = t.Written()
	}
	if t != nil && t.Histogram(finder.add) {
		total, _ := t.Total()
		s.Bytes, s.History, s.Keys, s.Middle = uint64(total.Bytes), uint64(total.Bytes-total.Live), total.Keys, finder.middle()
		s.Cuts = finder.cuts()
	} else {
		view := h.engine.View()
		defer view.Close()
		if s.SplitPoint, err = findSplit(view, s.span); err != nil {
			return SplitPoint{}, err
		}
	}
	if r.stats.table.Load() == t {
		r.stats.split.Store(s)
	}
	return s.SplitPoint, nil
}

// LiveKeys returns the number of live user keys in all local replicas. It is a guess for those that await a scan.
func (h *Host) LiveKeys() (keys int64) {
	for _, r := range h.replicas.All() {
		keys += r.stats.liveKeys()
	}
	return keys
}

func (s *statistics) liveKeys() int64 {
	t := s.table.Load()
	if t == nil {
		return 0
	}
	total, _ := t.Total()
	return max(total.Keys, 0)
}
