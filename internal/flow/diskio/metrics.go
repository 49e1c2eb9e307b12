package diskio

import "github.com/prometheus/client_golang/prometheus"

// Register registers the metrics of the budget. reg may be nil.
func (d *Disk) Register(reg prometheus.Registerer) {
	if reg == nil {
		return
	}
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pontoon_background_io_budget_bytes",
		Help: "Bytes per second that background work may read and write. 4 GiB means no limit.",
	}, d.rate))
	for c, class := range classes {
		counter := func(name, help string, get func(*share) float64) {
			reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
				Name: "pontoon_background_io_" + name, Help: help, ConstLabels: prometheus.Labels{"class": class.name},
			}, func() float64 {
				d.mu.Lock()
				defer d.mu.Unlock()
				return get(&d.mu.budget.shares[c])
			}))
		}
		counter("bytes_total", "Bytes charged to the background I/O budget.",
			func(s *share) float64 { return float64(s.bytes) })
		counter("throttled_seconds_total", "Time that background jobs have waited for the I/O budget.",
			func(s *share) float64 { return s.paused.Seconds() })
	}
}
