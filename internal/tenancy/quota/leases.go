package quota

import (
	"bytes"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// leaseCounts is what the lease ranges have last reported. A range's leader enforces a lease quota with its own exact count,
// plus these of the other ranges.
type leaseCounts struct {
	starts [][]byte                         // of the ranges, in order
	states map[string]*pontoonpb.QuotaState // by setting
}

// Leases returns a user's lease quota, or 0 if it has none, and its leases in the ranges outside a span. A reported range that
// overlaps the span is left out, so that no lease counts twice after a split or a merge.
func (t *Table) Leases(user string, span ids.Span) (limit, elsewhere int64) {
	v := t.load()
	if v == nil || v.users[user] == nil {
		return 0, 0
	}
	e, starts := v.users[user], v.leases.starts
	counts := v.leases.states[e.setting].GetRangeLeases()
	for i := range min(len(counts), len(starts)) {
		before := i+1 < len(starts) && bytes.Compare(starts[i+1], span.Start) <= 0
		if before || bytes.Compare(starts[i], span.End) >= 0 {
			elsewhere += counts[i]
		}
	}
	return e.Leases, elsewhere
}

// LeaseUses returns what a range reports of its leases: the counts of the users that have a quota.
func (t *Table) LeaseUses(byUser map[string]int64) (uses []*pontoonpb.QuotaUse) {
	v := t.load()
	if v == nil {
		return nil
	}
	for _, user := range slices.Sorted(maps.Keys(byUser)) {
		if e := v.users[user]; e != nil {
			uses = append(uses, &pontoonpb.QuotaUse{Quota: e.setting, Leases: uint64(byUser[user])})
		}
	}
	return uses
}
