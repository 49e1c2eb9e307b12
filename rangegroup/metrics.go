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
	gcLookups  prometheus.Counter
	gcBacklog  prometheus.Gauge
	gcLag      prometheus.Gauge
	feedEvents prometheus.Counter
	scans      prometheus.Counter
	fenced     prometheus.Counter
	pending    prometheus.Gauge // exported under the name that etcd uses

	statsScanned, statsMismatches prometheus.Counter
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
		gcLookups: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_gc_lookups_total", Help: "Keys whose old versions garbage collection had to look up, at up to one disk read each.",
		}),
		gcBacklog: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "pontoon_gc_backlog", Help: "Garbage collections of ranges that are waiting or running on this node.",
		}),
		gcLag: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "pontoon_gc_backlog_age_seconds", Help: "Age of the oldest unfinished garbage collection on this node.",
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
		statsScanned: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_range_stats_scanned_bytes_total", Help: "Bytes scanned to build or subdivide the statistics of replicas.",
		}),
		statsMismatches: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pontoon_range_stats_mismatches_total", Help: "Replica checks that found and repaired a wrong key count or size.",
		}),
		pending: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "etcd_server_proposals_pending",
			Help: "Requests in flight at the range leaders on this node.",
		}),
	}
	if reg != nil {
		reg.MustRegister(m.gcLookups, m.gcBacklog, m.gcLag)
		reg.MustRegister(m.terms, m.overloaded, m.gcVersions, m.feedEvents, m.scans, m.fenced, m.pending, m.statsScanned, m.statsMismatches)
	}
	return m
}
