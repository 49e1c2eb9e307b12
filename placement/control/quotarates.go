package control

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Nodes enforce a rate quota on their own, with shares that follow their reports. But a client that waits for each response
// never asks for more than it gets. So a node also reports, at once, that its share limits its clients, and then borrows
// the rate that the others do not use.

// quotaFloor is the part of a rate that nodes have in equal shares, whatever their clients ask. Without it, the first
// requests on a node would wait for its next report.
const quotaFloor = 0.1

func byQuota(demands []*pontoonpb.QuotaDemand) map[string]*pontoonpb.QuotaDemand {
	out := make(map[string]*pontoonpb.QuotaDemand, len(demands))
	for _, d := range demands {
		out[d.GetQuota()] = d
	}
	return out
}

// rivalsLocked returns the other nodes' latest demands of the quotas that limit a report's node. The sums are too old for
// this, because several nodes may borrow within a second.
func (s *reports) rivalsLocked(now time.Duration, r *pontoonpb.NodeReport) map[string][]*pontoonpb.QuotaDemand {
	out := map[string][]*pontoonpb.QuotaDemand{}
	for _, d := range r.GetQuotas() {
		if d.GetReadsLimited() || d.GetWritesLimited() {
			out[d.GetQuota()] = nil
		}
	}
	for id, n := range s.nodes {
		if len(out) == 0 || uint64(id) == r.GetNode() || now-n.heard >= silentAfter {
			continue
		}
		for _, d := range n.report.GetQuotas() {
			if rivals, ok := out[d.GetQuota()]; ok {
				out[d.GetQuota()] = append(rivals, d)
			}
		}
	}
	return out
}

// rateKind selects the reads or the writes of a demand.
type rateKind func(*pontoonpb.QuotaDemand) (asked float64, limited bool)

func readRate(d *pontoonpb.QuotaDemand) (float64, bool)  { return d.GetReads(), d.GetReadsLimited() }
func writeRate(d *pontoonpb.QuotaDemand) (float64, bool) { return d.GetWrites(), d.GetWritesLimited() }

// borrowedShare replaces rateShare for a node that is limited. Such nodes divide the unused rate equally. If there is no
// unused rate, shares are max-min fair: small demands are met, and the others get equal parts of the rest.
func borrowedShare(limit, asked float64, rivals []*pontoonpb.QuotaDemand, kind rateKind) float64 {
	var others []float64
	unused, borrowers := limit-asked, 1.0
	for _, d := range rivals {
		rate, limited := kind(d)
		if others, unused = append(others, rate), unused-rate; limited {
			borrowers++
		}
	}
	if unused > 0 {
		return asked + unused/borrowers
	}
	slices.Sort(others)
	for len(others) > 0 && others[0] < limit/float64(len(others)+1) {
		limit, others = limit-others[0], others[1:]
	}
	return limit / float64(len(others)+1)
}

// rateShare returns the part of a limit that one of some nodes gets. What is asked is given, if all of it
// fits, and the rest is divided equally. Otherwise it is given in proportion to what is asked.
func rateShare(limit, asked, askedByAll float64, nodes int) float64 {
	asked = min(asked, askedByAll)
	if askedByAll <= limit {
		return asked + (limit-askedByAll)/float64(nodes)
	}
	return quotaFloor*limit/float64(nodes) + (1-quotaFloor)*limit*asked/askedByAll
}
