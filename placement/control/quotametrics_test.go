package control

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
)

// TestQuotaSeries: each metric has the largest quotas by its own measure, and no partial sum.
func TestQuotaSeries(t *testing.T) {
	prefix := quota.Quota{Prefix: "/a/"}
	all := []quotaSample{
		{prefix, &pontoonpb.QuotaState{Id: "partial", Bytes: 1 << 30, Counting: true}},
		{quota.Quota{User: "u"}, &pontoonpb.QuotaState{Id: "user", Leases: 7}},
	}
	for i := range uint64(2 * quotaSeriesMax) {
		all = append(all, quotaSample{prefix, &pontoonpb.QuotaState{Id: fmt.Sprint(i), Bytes: 1 + i%2, Keys: 4 - i%2}})
	}
	r := prometheus.NewRegistry()
	r.MustRegister(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) { collectQuotas(ch, all) }))
	families, err := r.Gather()
	sums := map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			sums[f.GetName()] += m.GetGauge().GetValue()
		}
	}
	for name, want := range map[string]float64{"bytes": 2 * quotaSeriesMax, "keys": 4 * quotaSeriesMax, "leases": 7} {
		if got := sums["pontoon_quota_used_"+name]; got != want || err != nil {
			t.Errorf("%s: a total of %v, want %v; %v", name, got, want, err)
		}
	}
}
