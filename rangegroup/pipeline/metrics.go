package pipeline

import (
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/prometheus/client_golang/prometheus"
)

// Metrics are the series of a node's pipelines. None has a label per range: their number must not grow with
// the keyspace.
type Metrics struct {
	entryItems   prometheus.Histogram
	writeSeconds prometheus.Histogram
	leaseWaits   prometheus.Counter
	coldRequests prometheus.Counter
	coldRejected prometheus.Counter
	txns         participant.Metrics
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
		leaseWaits: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lease_waits_total",
			Help: "Requests that waited for a lease to be verified and their range to be registered with it.",
		}),
		coldRequests: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_cold_writes_total", Help: "Write requests whose keys were read in advance, because reads were missing the caches.",
		}),
		coldRejected: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_cold_writes_rejected_total", Help: "Write requests that were rejected because too many reads were waiting for the disk.",
		}),
		txns: participant.Metrics{
			Prepared: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "pontoon_lock_prepared_total", Help: "Cross-range transaction parts that acquired their locks.",
			}),
			Rejected: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "pontoon_lock_refused_total", Help: "Cross-range transaction parts that were denied their locks.",
			}),
			Unmet: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "pontoon_lock_unmet_total",
				Help: "Cross-range transaction parts that took no locks because their comparisons failed.",
			}),
			LockWaits: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "pontoon_lock_waits_total", Help: "Requests that waited for a transaction's locks.",
			}),
			Wounds: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "pontoon_lock_wounds_total", Help: "Notifications to younger transactions that an older request is waiting for their locks.",
			}),
		},
	}
	if reg != nil {
		oldest := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "pontoon_lock_oldest_seconds",
			Help: "Age of the oldest cross-range transaction lock, or 0 if none is older than 2s.",
		}, func() float64 { return m.txns.LockAges.Oldest(time.Now()).Seconds() })
		reg.MustRegister(m.entryItems, m.writeSeconds, m.txns.Prepared, m.txns.Rejected, m.txns.Unmet, m.txns.LockWaits,
			m.leaseWaits, m.txns.Wounds, oldest, m.coldRequests, m.coldRejected)
	}
	return m
}
