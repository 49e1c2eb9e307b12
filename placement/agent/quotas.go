package agent

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// countEvery is how often a node looks for ranges that have to count their keys for quotas.
const countEvery = reportEvery / 4

// runQuotas counts what the ranges led here have under quotas. A range keeps its number up to date by itself,
// until it has other bounds or another leader. One range is counted at a time, and half of the time is left
// to other work.
func (a *Agent) runQuotas(ctx context.Context) {
	for clock.Rest(ctx, countEvery) {
		if !a.deps.Quotas.Any() {
			continue
		}
		for _, id := range a.leadership.led() {
			took, err := a.ranges.CountQuotas(ctx, id)
			if err != nil && ctx.Err() == nil {
				a.log.Info("failed to count the keys of a range for quotas; will retry",
					zap.Uint64("range", uint64(id)), zap.Error(err))
			}
			if took > time.Millisecond && !clock.Sleep(ctx, took) {
				return
			}
		}
	}
}

// quotaDemand returns what this node's clients ask of quotas.
func (a *Agent) quotaDemand() []*pontoonpb.QuotaDemand {
	if !a.deps.Quotas.Any() {
		return nil
	}
	if a.deps.CountWatchers != nil {
		a.deps.CountWatchers()
	}
	return a.deps.Quotas.Demand()
}

// measureQuotas takes over what a range has under quotas. It reports whether that has changed.
func (o *observed) measureQuotas(h *rangegroup.Host, id ids.RangeID) (news bool) {
	uses, known := h.QuotaUses(id)
	news = known == o.quotasUnknown || !slices.EqualFunc(uses, o.quotas, func(a, b *pontoonpb.QuotaUse) bool {
		return a.Quota == b.Quota && a.Keys == b.Keys && a.Bytes == b.Bytes
	})
	o.quotas, o.quotasUnknown = uses, !known
	return news
}
