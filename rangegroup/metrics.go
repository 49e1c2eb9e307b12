package rangegroup

import (
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/prometheus/client_golang/prometheus"
)

// Metrics are a host's series. None has a label per range: their number must not grow with the keyspace.
type Metrics struct {
	pipeline   *pipeline.Metrics
	terms      prometheus.Counter
	overloaded prometheus.Counter
	gcVersions prometheus.Counter
	feedEvents prometheus.Counter
	scans      prometheus.Counter
	fenced     prometheus.Counter
	pending    prometheus.Gauge // exported under the name that etcd uses
}

// NewMetrics registers the series; reg may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	m := &Metrics{
		pipeline: pipeline.NewMetrics(reg),
		terms: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_range_terms_total", Help: "Terms in which a replica on this node became the leader of its range.",
		}),
		overloaded: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_lane_refused_total", Help: "Requests rejected because their range's queue was full.",
		}),
		gcVersions: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_gc_versions_total", Help: "Versions removed below the physical compaction floor.",
		}),
		feedEvents: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_feed_events_total", Help: "Events decoded for range feed subscribers.",
		}),
		scans: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_history_scans_total", Help: "Reads of history that scan a span instead of looking up its changed keys.",
		}),
		fenced: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_range_corrupt_total",
			Help: "Replicas on this node found to be inconsistent with the majority of their range.",
		}),
		pending: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "etcd_server_proposals_pending",
			Help: "Requests in flight at the range leaders on this node.",
		}),
	}
	if reg != nil {
		reg.MustRegister(m.terms, m.overloaded, m.gcVersions, m.feedEvents, m.scans, m.fenced, m.pending)
	}
	return m
}
