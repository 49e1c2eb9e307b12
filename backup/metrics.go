package backup

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// The phases of a snapshot, as in the metrics.
const (
	phaseRead = "read" // ranges are read and sorted
	phaseSend = "send" // the file is written to its reader
)

// metrics count the work on snapshots.
type metrics struct{ seconds, bytes *prometheus.CounterVec }

func newMetrics(reg prometheus.Registerer) *metrics {
	counter := func(name, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "pontoon", Subsystem: "snapshot", Name: name, Help: help,
		}, []string{"phase"})
	}
	m := &metrics{
		seconds: counter("seconds_total", "Time this node has spent creating cluster snapshots."),
		bytes:   counter("bytes_total", "Total size of the cluster snapshots created by this node."),
	}
	for _, phase := range []string{phaseRead, phaseSend} {
		m.seconds.WithLabelValues(phase)
		m.bytes.WithLabelValues(phase)
	}
	if reg != nil {
		reg.MustRegister(m.seconds, m.bytes)
	}
	return m
}

func (m *metrics) did(phase string, since time.Time, bytes int64) {
	m.seconds.WithLabelValues(phase).Add(time.Since(since).Seconds())
	m.bytes.WithLabelValues(phase).Add(float64(bytes))
}
