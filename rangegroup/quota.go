package rangegroup

import (
	"cmp"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// quotaAccounts has an account for each prefix quota that a replica reports.
type quotaAccounts struct {
	sync.Mutex
	table   *rangestats.Table // a snapshot or a merge brings history of unknown age, so the accounts start over
	span    ids.Span
	byQuota map[string]quotaAccount

	scanning atomic.Bool // an inheritance is being measured
}

type quotaAccount struct {
	rangestats.TenantAccount
	inheritance *inheritance // nil: it was not needed
}

// QuotaUses returns what a local replica has under each quota. For a new quota, the buckets at the ends of its prefix
// are scanned in the background, and known is false until then.
func (h *Host) QuotaUses(id ids.RangeID) (uses []*pontoonpb.QuotaUse, known bool) {
	r, quotas := h.replicas.Get(id), h.pipelines.Quotas
	if r == nil {
		return nil, true
	}
	if r.shared.Load().desc.Span.Overlaps(ids.LeaseSpan) {
		counts := r.load.leasesByUser.Load()
		if counts == nil {
			return nil, false
		}
		return quotas.LeaseUses(counts.All()), quotas.Told()
	}
	t, told := r.stats.table.Load(), quotas.Told()
	if t == nil {
		return nil, told
	}
	span, accounts := r.shared.Load().desc.Span, &r.stats.accounts
	measured := quotas.Measured(span)
	spans := make([]ids.Span, len(measured))
	for i, m := range measured {
		if spans[i] = m.Span; quotas.NearlyUsed(m.Setting) {
			t.Refine(m.Span)
		}
	}
	revisions := rangestats.Revisions{
		Newest: ids.Revision(r.load.maxRevision.Load()), Compacted: h.seq.Floor(), Collected: ids.Revision(r.load.collected.Load()),
	}
	accounts.Lock()
	defer accounts.Unlock()
	sums, known := t.Measure(spans)
	if !known {
		h.scanner.add(r, scanSoon)
		return nil, false
	}
	h.scanner.add(r, scanLater)
	old := accounts.byQuota
	if accounts.table != t || !accounts.span.Covers(span) {
		old = nil
	}
	accounts.table, accounts.span, accounts.byQuota = t, span, make(map[string]quotaAccount, len(old))
	for i, m := range measured {
		account := old[m.Setting]
		var tenant rangestats.Tenant
		if quotas.TenantHistory != nil {
			tenant.Start, tenant.Floor = quotas.TenantHistory(ids.EtcdKey(m.Span.Start))
		}
		tenant.Inherited = func() (int64, bool) {
			return account.inherited(r, m.Span.Intersect(span), tenant.Start, revisions.Collected)
		}
		uses = append(uses, &pontoonpb.QuotaUse{
			Quota: m.Setting, Keys: uint64(max(sums[i].Keys, 0)), Bytes: uint64(account.Charge(sums[i], revisions, tenant)),
			TenantStart: cmp.Or(int64(tenant.Start), -1),
		})
		accounts.byQuota[m.Setting] = account
	}
	return uses, told
}
