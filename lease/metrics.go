package lease

import "github.com/prometheus/client_golang/prometheus"

// metrics count what becomes of leases.
type metrics struct {
	granted, revoked, expired, renewed, keys, questions prometheus.Counter
	batch, ending                                       prometheus.Histogram
}

func newMetrics(reg prometheus.Registerer, s *Service) *metrics {
	const namespace, subsystem = "pontoon", "lease"
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: namespace, Subsystem: subsystem, Name: name, Help: help})
	}
	gauge := func(name, help string, f func(*revocations) int) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: namespace, Subsystem: subsystem, Name: name, Help: help},
			func() float64 {
				s.ends.mu.Lock()
				defer s.ends.mu.Unlock()
				return float64(f(&s.ends))
			})
	}
	m := &metrics{
		granted:   counter("granted_total", "Leases granted through this node."),
		revoked:   counter("revoked_total", "Leases revoked by clients through this node."),
		expired:   counter("expired_total", "Expired leases deleted by this node, together with their keys."),
		renewed:   counter("renewed_total", "Lease renewals through this node."),
		keys:      counter("keys_deleted_total", "Keys deleted by this node because their lease was revoked or expired."),
		questions: counter("register_questions_total", "Checks by range leaders on this node of whether keys can be attached to a lease."),
		batch: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "keepalive_batch_leases",
			Help: "Leases renewed per call.", Buckets: prometheus.ExponentialBuckets(1, 4, 7),
		}),
		ending: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "revocation_seconds",
			Help:    "Time to revoke a lease after it is marked for revocation.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 15),
		}),
	}
	if reg != nil {
		reg.MustRegister(m.granted, m.revoked, m.expired, m.renewed, m.keys, m.questions, m.batch, m.ending,
			gauge("revocations_waiting", "Expired leases waiting to be revoked by this node.",
				(*revocations).waitingLocked),
			gauge("revocations_running", "Lease revocations in progress on this node.",
				func(r *revocations) int { return len(r.flights) }))
	}
	return m
}
