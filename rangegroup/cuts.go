package rangegroup

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// scannedBytesMax is the most I/O that the size of one key costs: larger values are separated, and not loaded.
const scannedBytesMax = 4 << 10

// Cuts returns the addressed keys, in order, that divide a span into parts of at most limit bytes of versions. Only a
// single key can exceed that. Keys without a local replica count as empty.
//
// It reads only the keys for which the statistics are unknown or too coarse.
func (h *Host) Cuts(ctx context.Context, span ids.Span, limit int64) (cuts [][]byte, err error) {
	size, last := int64(0), span.Start
	add := func(start []byte, n int64) {
		// During a split or merge, two replicas may report the same keys.
		if size > 0 && n > 0 && size+n > limit && bytes.Compare(start, last) > 0 {
			last = bytes.Clone(start)
			cuts, size = append(cuts, last), 0
		}
		size += n
	}
	job := beginScan(h.engine.IO, false)
	for _, p := range h.sections(span, limit) {
		if !p.Coarse {
			add(p.Span.Start, p.Bytes)
			continue
		}
		view := h.engine.View()
		err := view.KeySizes(p.Span, func(key []byte, n int) bool {
			add(key, int64(n))
			return job.Pace(ctx, min(n, scannedBytesMax)) == nil
		})
		if view.Close(); err != nil || ctx.Err() != nil {
			return nil, cmp.Or(err, ctx.Err())
		}
	}
	return cuts, nil
}

// sections returns the sections of a span in the statistics of the local replicas, in order.
func (h *Host) sections(span ids.Span, limit int64) (all []rangestats.Section) {
	for _, r := range h.replicas.Around(span) {
		if t := r.stats.table.Load(); t != nil {
			all = append(all, t.Divide(span, limit)...)
		}
	}
	slices.SortFunc(all, func(a, b rangestats.Section) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	return all
}
