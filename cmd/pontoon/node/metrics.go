package node

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
)

// NewRegistry returns a registry for Config.Registerer and Config.Gatherer. It has the metrics of this
// process and the version of the program.
func NewRegistry(version string) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pontoon_build_info", Help: "Always 1, labeled with the version of the binary.",
		ConstLabels: prometheus.Labels{"version": version},
	})
	build.Set(1)
	reg.MustRegister(build, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return reg
}

// etcdMetrics are the metrics that an etcd has once, while this node has two engines and two hosts of Raft
// groups. These share them.
type etcdMetrics struct {
	disk *storage.EtcdMetrics
	raft *multiraft.EtcdMetrics
}

func newEtcdMetrics(reg prometheus.Registerer) etcdMetrics {
	return etcdMetrics{disk: storage.NewEtcdMetrics(reg), raft: multiraft.NewEtcdMetrics(reg)}
}

// etcdNames has etcd's names of metrics that this program has under names of its own. Their labels are left
// out, because etcd has none.
var etcdNames = map[string]string{
	"pontoon_compaction_floor":                "etcd_debugging_mvcc_compact_revision",
	"pontoon_gc_versions_total":               "etcd_debugging_mvcc_db_compaction_keys_total",
	"pontoon_lease_expired_total":             "etcd_debugging_server_lease_expired_total",
	"pontoon_lease_granted_total":             "etcd_debugging_lease_granted_total",
	"pontoon_lease_renewed_total":             "etcd_debugging_lease_renewed_total",
	"pontoon_lease_revoked_total":             "etcd_debugging_lease_revoked_total",
	"pontoon_storage_wal_written_bytes_total": "etcd_disk_wal_write_bytes_total",
	"pontoon_watch_sent_events_total":         "etcd_debugging_mvcc_events_total",
	"pontoon_watch_slow_watchers":             "etcd_debugging_mvcc_slow_watcher_total",
	"pontoon_watch_streams":                   "etcd_debugging_mvcc_watch_stream_total",
	"pontoon_watch_watchers":                  "etcd_debugging_mvcc_watcher_total",
	"process_max_fds":                         "os_fd_limit",
	"process_open_fds":                        "os_fd_used",
}

// withEtcdNames is a gatherer that has the metrics of etcdNames under both names, for the dashboards of etcd.
type withEtcdNames struct{ prometheus.Gatherer }

// Gather implements prometheus.Gatherer.
func (g withEtcdNames) Gather() ([]*dto.MetricFamily, error) {
	families, err := g.Gatherer.Gather()
	for _, f := range families {
		if name, ok := etcdNames[f.GetName()]; ok {
			families = append(families, &dto.MetricFamily{
				Name: &name, Help: f.Help, Type: f.Type, Metric: []*dto.Metric{total(f)},
			})
		}
	}
	slices.SortFunc(families, func(a, b *dto.MetricFamily) int {
		return cmp.Compare(a.GetName(), b.GetName())
	})
	return families, err
}

// total adds up the counters or gauges of a family.
func total(f *dto.MetricFamily) *dto.Metric {
	var sum float64
	for _, m := range f.Metric {
		sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
	}
	if f.GetType() == dto.MetricType_COUNTER {
		return &dto.Metric{Counter: &dto.Counter{Value: &sum}}
	}
	return &dto.Metric{Gauge: &dto.Gauge{Value: &sum}}
}
