package control

import (
	"github.com/prometheus/client_golang/prometheus"
)

var (
	descQuota = prometheus.NewDesc("pontoon_quota_used_ratio",
		"Fraction of a quota in use, by its most used limit. Reported only by the placement leader. "+
			"The label is the ID in pontoon quota list.",
		[]string{"quota"}, nil)
	descSteps = prometheus.NewDesc("pontoon_balance_steps_total",
		"Rebalancing steps that succeeded while this node was the placement leader, by scheduler or operator.", []string{"cause"}, nil)
	descCopied = prometheus.NewDesc("pontoon_balance_copied_bytes_total",
		"Size of the ranges for which this node, as the placement leader, added a replica, by scheduler or operator.",
		[]string{"cause"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Service) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descQuota, descRanges, descNodes, descMayFail, descPaused,
		descFatalPairs, descQuotaBytes, descQuotaKeys, descQuotaLeases, descSteps, descCopied,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (s *Service) Collect(ch chan<- prometheus.Metric) {
	if s.replica.Leads() {
		collectQuotas(ch, s.reports.quotaUse())
		s.findings.collect(ch)
	}
	for cause, t := range s.stepCounts.ByCause() {
		ch <- prometheus.MustNewConstMetric(descSteps, prometheus.CounterValue, float64(t.Steps), cause)
		ch <- prometheus.MustNewConstMetric(descCopied, prometheus.CounterValue, float64(t.Bytes), cause)
	}
}
