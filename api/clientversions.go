package api

import (
	"maps"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
)

// Clients choose the value of the version label, so it is limited in length and in number. All other clients,
// and those that send no version, count as unknownVersion.
const (
	unknownVersion  = "unknown"
	versionsMax     = 32
	versionBytesMax = 32
)

// clientVersions is etcd_server_client_requests_total, which counts calls by the client's API version.
type clientVersions struct {
	vec   *prometheus.CounterVec
	mu    sync.Mutex                                  // for replacing known
	known atomic.Pointer[map[string]*versionCounters] // copied on write: every call reads it
}

type versionCounters struct{ unary, stream prometheus.Counter }

func newClientVersions(reg prometheus.Registerer) *clientVersions {
	v := &clientVersions{vec: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "etcd_server_client_requests_total", Help: "Client requests, by the client's API version.",
	}, []string{"type", "client_api_version"})}
	if reg != nil {
		reg.MustRegister(v.vec)
	}
	v.known.Store(&map[string]*versionCounters{unknownVersion: v.counters(unknownVersion)})
	return v
}

func (v *clientVersions) counters(version string) *versionCounters {
	return &versionCounters{v.vec.WithLabelValues("unary", version), v.vec.WithLabelValues("stream", version)}
}

// of returns the counters of a version, which must be valid UTF-8.
func (v *clientVersions) of(version string) *versionCounters {
	known := *v.known.Load()
	if c := known[version]; c != nil {
		return c
	}
	if len(known) >= versionsMax || len(version) > versionBytesMax {
		return known[unknownVersion]
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	grown := maps.Clone(*v.known.Load()) // a variable of its own, because it escapes to the heap
	if len(grown) >= versionsMax {
		return grown[unknownVersion]
	}
	version = strings.Clone(version)
	grown[version] = v.counters(version)
	v.known.Store(&grown)
	return grown[version]
}
