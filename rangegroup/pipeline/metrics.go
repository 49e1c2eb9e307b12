package pipeline

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Metrics are the series of a node's pipelines. None has a label per range: their number must not grow with
// the keyspace.
type Metrics struct {
	entryItems   prometheus.Histogram
	writeSeconds prometheus.Histogram
	prepared     prometheus.Counter
	refused      prometheus.Counter
	unmet        prometheus.Counter
	lockWaits    prometheus.Counter
	leaseWaits   prometheus.Counter
	wounds       prometheus.Counter
	lockAges     lockAges
}

// NewMetrics registers the series; reg may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	m := &Metrics{
		entryItems: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pontoon_lane_entry_requests", Help: "Requests batched into one Raft entry.",
			Buckets: prometheus.ExponentialBuckets(1, 2, 13),
		}),
		writeSeconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pontoon_lane_request_seconds", Help: "Latency of write requests at the range leader.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 16),
		}),
		prepared: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lock_prepared_total", Help: "Cross-range transaction parts that acquired their locks.",
		}),
		refused: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lock_refused_total", Help: "Cross-range transaction parts that were denied their locks.",
		}),
		unmet: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lock_unmet_total",
			Help: "Cross-range transaction parts that took no locks because their comparisons failed.",
		}),
		lockWaits: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lock_waits_total", Help: "Requests that waited for a transaction's locks.",
		}),
		leaseWaits: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lease_waits_total",
			Help: "Requests that waited for a lease to be verified and their range to be registered with it.",
		}),
		wounds: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lock_wounds_total", Help: "Notifications to younger transactions that an older request is waiting for their locks.",
		}),
	}
	if reg != nil {
		oldest := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "pontoon_lock_oldest_seconds",
			Help: "Age of the oldest cross-range transaction lock, or 0 if none is older than 2s.",
		}, func() float64 { return m.lockAges.oldest(time.Now()).Seconds() })
		reg.MustRegister(m.entryItems, m.writeSeconds, m.prepared, m.refused, m.unmet, m.lockWaits,
			m.leaseWaits, m.wounds, oldest)
	}
	return m
}
