package rangegroup

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// Estimate returns the number and the size of the live keys in a span that one local replica has. It takes them from the
// statistics, and reads at most the given number of flushed versions where those are too coarse.
func (h *Host) Estimate(span ids.Span, versions int) (keys, bytes int64, err error) {
	for _, r := range h.replicas.Around(span) {
		table := r.stats.table.Load()
		if table == nil || !r.shared.Load().desc.Span.Covers(span) {
			continue
		}
		sum, edges := table.Within(span)
		for _, edge := range edges {
			part, err := h.estimateEdge(edge, versions/len(edges))
			if err != nil {
				return 0, 0, err
			}
			sum.Keys += part.Keys
			sum.Live += part.Live
		}
		return sum.Keys, sum.Live, nil
	}
	return 0, 0, &ids.UnavailableError{Reason: "without a replica of these keys"}
}

// compressionMax tells a bucket that is compressed well from one that is mostly in memtables.
const compressionMax = 16

var errReadEnough = errors.New("read enough versions")

// estimateEdge reads an edge if that is short. Otherwise it takes the share of its bucket that it has on the disk.
func (h *Host) estimateEdge(edge rangestats.Edge, versions int) (rangestats.Sum, error) {
	edgeBytes, edgeErr := h.engine.SpanBytes(edge.Span)
	bucketBytes, bucketErr := h.engine.SpanBytes(edge.BucketSpan)
	if err := errors.Join(edgeErr, bucketErr); err != nil {
		return rangestats.Sum{}, err
	}
	isFlushed := edgeBytes > 0 && bucketBytes > uint64(edge.Bucket.Bytes)/compressionMax // otherwise the memtables bound the read
	view := h.engine.View()
	defer view.Close()
	builder := rangestats.NewBuilder(edge.Span)
	err := view.ScanStats(builder, func(int) error {
		if versions--; versions < 0 && isFlushed {
			return errReadEnough
		}
		return nil
	})
	read, _ := builder.Table().Total()
	if !errors.Is(err, errReadEnough) {
		return read, err
	}
	share := min(float64(edgeBytes)/float64(bucketBytes), 1)
	keys, live := int64(share*float64(edge.Bucket.Keys)), int64(share*float64(edge.Bucket.Live))
	return rangestats.Sum{Keys: max(keys, read.Keys), Live: max(live, read.Live)}, nil
}
