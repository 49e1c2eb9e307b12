package session

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics count a node's exchanges.
type metrics struct {
	joins, exchanges, sessions prometheus.Counter
	leaderChanges              prometheus.Counter // exported under etcd's metric name
	latency                    prometheus.Histogram
}

func newMetrics(r prometheus.Registerer, sinceHeard func() time.Duration) *metrics {
	m := &metrics{
		joins: prometheus.NewCounter(prometheus.CounterOpts{Name: "pontoon_exchange_joins_total",
			Help: "Joins by range leaders on this node. Divide by pontoon_exchange_sent_total for joins per exchange."}),
		exchanges: prometheus.NewCounter(prometheus.CounterOpts{Name: "pontoon_exchange_sent_total", Help: "Exchanges started by this node."}),
		sessions:  prometheus.NewCounter(prometheus.CounterOpts{Name: "pontoon_exchange_sessions_total", Help: "Sessions opened with a sequencer."}),
		leaderChanges: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "etcd_server_leader_changes_seen_total",
			Help: "Sequencer changes seen by this node. Each is a new placement group leader.",
		}),
		latency: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "pontoon_exchange_duration_seconds",
			Help: "Round-trip time of an exchange with the sequencer.", Buckets: prometheus.ExponentialBuckets(1e-6, 4, 12)}),
	}
	if r != nil {
		silent := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "pontoon_exchange_silent_seconds",
			Help: "Time since the last response from the sequencer."}, func() float64 { return sinceHeard().Seconds() })
		r.MustRegister(m.joins, m.exchanges, m.sessions, m.leaderChanges, m.latency, silent)
	}
	return m
}
