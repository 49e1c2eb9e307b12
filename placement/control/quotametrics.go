package control

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// quotaSeriesMax limits the series of each metric with an absolute usage.
const quotaSeriesMax = 1000

var (
	descQuotaBytes = prometheus.NewDesc("pontoon_quota_used_bytes",
		"Bytes under a prefix quota, with uncompacted history. The placement leader reports the 1,000 largest.", []string{"quota"}, nil)
	descQuotaKeys = prometheus.NewDesc("pontoon_quota_used_keys",
		"Keys under a prefix quota. The placement leader reports the 1,000 largest.", []string{"quota"}, nil)
	descQuotaLeases = prometheus.NewDesc("pontoon_quota_used_leases",
		"Leases of a user with a quota. The placement leader reports the 1,000 largest.", []string{"quota"}, nil)
)

func collectQuotas(ch chan<- prometheus.Metric, quotas []quotaSample) {
	type series struct {
		id    string
		value float64
	}
	var bytes, keys, leases []series
	for _, q := range quotas {
		id := q.state.GetId()
		ch <- prometheus.MustNewConstMetric(descQuota, prometheus.GaugeValue, usedRatio(&q.Quota, q.state), id)
		switch {
		case q.state.GetCounting(): // a partial sum would look like a deletion
		case q.Measured():
			bytes = append(bytes, series{id, float64(q.state.GetBytes())})
			keys = append(keys, series{id, float64(q.state.GetKeys())})
		default:
			leases = append(leases, series{id, float64(q.state.GetLeases())})
		}
	}
	largest := func(d *prometheus.Desc, all []series) {
		slices.SortStableFunc(all, func(a, b series) int { return cmp.Compare(b.value, a.value) })
		for _, s := range all[:min(len(all), quotaSeriesMax)] {
			ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, s.value, s.id)
		}
	}
	largest(descQuotaBytes, bytes)
	largest(descQuotaKeys, keys)
	largest(descQuotaLeases, leases)
}
