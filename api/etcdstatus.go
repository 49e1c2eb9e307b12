package api

import (
	"fmt"
	"maps"
	"runtime"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/version"
)

// registerStatus adds the metrics of this node's state under etcd's names.
func (svc *Services) registerStatus(reg prometheus.Registerer) {
	is := func(b bool) float64 {
		if b {
			return 1
		}
		return 0
	}
	type gauge struct {
		help string
		get  func() float64
	}
	gauges := map[string]gauge{
		"etcd_debugging_mvcc_current_revision": {"Latest revision known to this node.",
			func() float64 { return float64(svc.client.Known()) }},
		"etcd_server_has_leader": {"Whether this node knows the leader of the placement group.",
			func() float64 { return is(svc.cluster.Raft().Leader != 0) }},
		"etcd_server_is_leader": {"Whether this node leads the placement group.",
			func() float64 { return is(svc.cluster.Raft().Leader == svc.self) }},
		"etcd_server_is_learner": {"Whether this node is a learner.",
			func() float64 { return is(svc.cluster.Learner()) }},
	}
	gauges["etcd_debugging_auth_revision"] = gauge{"Current auth revision.",
		func() float64 { return float64(svc.auth.Store.Copy().Revision()) }}
	size := gauge{"Size of the data on disk, excluding logs.", func() float64 {
		total, _ := svc.store.Size()
		return float64(total)
	}}
	gauges["etcd_mvcc_db_total_size_in_bytes"] = size
	// Dashboards from the time of etcd 3.3 ask for this name.
	gauges["etcd_debugging_mvcc_db_total_size_in_bytes"] = size
	gauges["etcd_mvcc_db_total_size_in_use_in_bytes"] = gauge{
		"Size that the data would have after defragmentation.", func() float64 {
			_, inUse := svc.store.Size()
			return float64(inUse)
		}}
	gauges["etcd_server_quota_backend_bytes"] = gauge{
		"Size at which this node rejects new data, set by its quota or its disk.",
		func() float64 { return float64(svc.store.SizeLimit()) }}
	svc.registerVersions(reg)
	for _, name := range slices.Sorted(maps.Keys(gauges)) {
		g := gauges[name]
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: g.help}, g.get))
	}
}

// registerVersions adds etcd's metrics whose labels say what runs here.
func (svc *Services) registerVersions(reg prometheus.Registerer) {
	for _, m := range []struct{ name, label, value, help string }{
		{"etcd_server_version", "server_version", version.Version, "Version of the etcd API that this node serves."},
		{"etcd_cluster_version", "cluster_version", version.Cluster(version.Version), "Major and minor version of the etcd API that the cluster serves."},
		{"etcd_server_go_version", "server_go_version", runtime.Version(), "Go version that built the binary."},
		{"etcd_server_id", "server_id", fmt.Sprintf("%x", uint64(svc.self)), "Member ID of this node."},
	} {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: m.name, Help: m.help, ConstLabels: prometheus.Labels{m.label: m.value},
		}, func() float64 { return 1 }))
	}
}

// healthChecks counts the answers of /health.
type healthChecks struct{ successes, failures prometheus.Counter }

func newHealthChecks(reg prometheus.Registerer) healthChecks {
	return healthChecks{
		successes: etcdCounter(reg, "server_health_success", "Successful /health checks."),
		failures:  etcdCounter(reg, "server_health_failures", "Failed /health checks."),
	}
}
