package rangegroup

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// Estimate returns the number and the size of the live keys in a span that one local replica has. It takes them from the
// statistics, and reads at most the given number of versions where those are too coarse.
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

var errReadEnough = errors.New("read enough versions")

func (h *Host) estimateEdge(edge rangestats.Edge, versions int) (rangestats.Sum, error) {
	view := h.engine.View()
	defer view.Close()
	builder := rangestats.NewBuilder(edge.Span)
	err := view.ScanStats(builder, func(int) error {
		if versions--; versions < 0 {
			return errReadEnough
		}
		return nil
	})
	read, _ := builder.Table().Total()
	if !errors.Is(err, errReadEnough) {
		return read, err
	}
	// The truth lies between what was read and the whole bucket.
	keys, live := max(edge.Bucket.Keys, read.Keys), max(edge.Bucket.Live, read.Live)
	return rangestats.Sum{Keys: (read.Keys + keys) / 2, Live: (read.Live + live) / 2}, nil
}
