package agent

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// prepareQuotas starts the scans that new quotas need, so that the next report has their usage.
func (a *Agent) prepareQuotas() {
	if a.deps.Quotas.Any() {
		for _, id := range a.leadership.led() {
			a.ranges.QuotaUses(id)
		}
	}
}

// quotaDemand returns what this node's clients ask of quotas.
func (a *Agent) quotaDemand() []*pontoonpb.QuotaDemand {
	if !a.deps.Quotas.Any() {
		return nil
	}
	a.deps.CountWatchers()
	return a.deps.Quotas.Demand()
}

// measureQuotas takes over what a range has under quotas. It reports whether that has changed.
func (o *observed) measureQuotas(h *rangegroup.Host, id ids.RangeID) (news bool) {
	uses, known := h.QuotaUses(id)
	news = known == o.quotasUnknown || !slices.EqualFunc(uses, o.quotas, sameUse)
	o.quotas, o.quotasUnknown = uses, !known
	return news
}

// sameUse is proto.Equal without reflection. The tenant matters, because placement ignores the usage of a predecessor.
func sameUse(a, b *pontoonpb.QuotaUse) bool {
	return a.Quota == b.Quota && a.Keys == b.Keys && a.Bytes == b.Bytes && a.Leases == b.Leases && a.TenantStart == b.TenantStart
}
