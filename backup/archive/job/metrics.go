package job

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Metrics are those of backups. Only the node that makes them has values.
type Metrics struct {
	success, late, interval, failed *prometheus.GaugeVec
	bytes                           *prometheus.CounterVec
}

// NewMetrics registers the metrics.
func NewMetrics(r prometheus.Registerer) *Metrics {
	gauge := func(name, help string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, []string{"archive"})
	}
	m := &Metrics{
		success: gauge("pontoon_backup_last_success_timestamp_seconds",
			"Start time of the last successful backup to a location."),
		late: gauge("pontoon_backup_late_seconds",
			"Time by which the scheduled backup to a location is overdue, or 0."),
		interval: gauge("pontoon_backup_interval_seconds", "Interval between scheduled backups to a location."),
		failed:   gauge("pontoon_backup_failed", "Whether the last backup to a scheduled location failed (1) or not (0)."),
		bytes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pontoon_backup_bytes_total",
			Help: "Total size of completed backups, by kind: full or increment.",
		}, []string{"kind"}),
	}
	r.MustRegister(m.success, m.late, m.interval, m.failed, m.bytes)
	return m
}

// forget removes the values of a node that does not make backups any more.
func (m *Metrics) forget() {
	for _, g := range []*prometheus.GaugeVec{m.success, m.late, m.interval, m.failed} {
		g.Reset()
	}
}

func (m *Metrics) look(now time.Time, t *Target) {
	id := t.ID()
	if t.misdated(now) { // a time in the future would silence the alerts on its age
		m.success.WithLabelValues(id).Set(0)
	} else if last := t.Status.Last.Time; !last.IsZero() {
		m.success.WithLabelValues(id).Set(float64(last.UnixMilli()) / 1e3)
	}
	if t.Schedule == nil {
		for _, g := range []*prometheus.GaugeVec{m.late, m.interval, m.failed} {
			g.DeleteLabelValues(id)
		}
		return
	}
	failed := 0.0
	if t.Status.Error != "" || t.misdated(now) {
		failed = 1
	}
	m.late.WithLabelValues(id).Set(t.Late(now).Seconds())
	m.interval.WithLabelValues(id).Set(t.Schedule.Every.Seconds())
	m.failed.WithLabelValues(id).Set(failed)
}

func (m *Metrics) made(r *Result) {
	if r.Unchanged {
		return
	}
	kind := "increment"
	if r.Base == 0 {
		kind = "full"
	}
	m.bytes.WithLabelValues(kind).Add(float64(r.Bytes))
}
