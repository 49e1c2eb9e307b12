package node

import (
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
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
