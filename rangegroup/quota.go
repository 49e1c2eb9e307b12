package rangegroup

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// QuotaUses returns what a local replica has under each quota. For a new quota, the buckets at the ends of its prefix
// are scanned in the background, and known is false until then.
func (h *Host) QuotaUses(id ids.RangeID) (uses []*pontoonpb.QuotaUse, known bool) {
	r, quotas := h.replicas.Get(id), h.pipelines.Quotas
	if r == nil {
		return nil, true
	}
	t, told := r.stats.table.Load(), quotas.Told()
	if t == nil {
		return nil, told
	}
	measured := quotas.Measured(r.shared.Load().desc.Span)
	spans := make([]ids.Span, len(measured))
	for i, m := range measured {
		if spans[i] = m.Span; quotas.NearlyUsed(m.Setting) {
			t.Refine(m.Span)
		}
	}
	sums, known := t.Measure(spans)
	if !known {
		h.scanner.add(r, scanSoon)
		return nil, false
	}
	h.scanner.add(r, scanLater)
	for i, m := range measured {
		use := &pontoonpb.QuotaUse{Quota: m.Setting}
		if m.Keys {
			use.Keys = uint64(max(sums[i].Keys, 0))
		}
		if m.Bytes {
			use.Bytes = uint64(sums[i].Bytes)
		}
		uses = append(uses, use)
	}
	return uses, told
}

// CountQuotas waits until QuotaUses knows the usage of a range, and returns how long that took.
//
// Deprecated: QuotaUses starts the scans that it needs.
func (h *Host) CountQuotas(ctx context.Context, id ids.RangeID) (took time.Duration, err error) {
	for began := time.Now(); ; {
		if _, known := h.QuotaUses(id); known || !h.pipelines.Quotas.Any() || !clock.Sleep(ctx, scanRetry) {
			return time.Since(began), ctx.Err()
		}
	}
}
