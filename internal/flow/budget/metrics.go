package budget

import "github.com/prometheus/client_golang/prometheus"

// collector shows what a broker has given out.
type collector struct {
	broker                           *Broker
	limit, granted, waiting, refused *prometheus.Desc
}

// Register adds the metrics of a broker to a registry. Nil: none.
func (b *Broker) Register(reg prometheus.Registerer) {
	if reg == nil {
		return
	}
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(prometheus.BuildFQName("pontoon", "memory", name), help, labels, nil)
	}
	reg.MustRegister(&collector{
		broker:  b,
		limit:   desc("limit_bytes", "Total memory limit for requests, or 0 if unlimited."),
		granted: desc("granted_bytes", "Memory in use by requests.", "class"),
		waiting: desc("waiting", "Requests waiting for memory.", "class"),
		refused: desc("refused_total", "Requests rejected for lack of memory.", "class"),
	})
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.limit, c.granted, c.waiting, c.refused} {
		ch <- d
	}
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, t prometheus.ValueType, v int64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, t, float64(v), labels...)
	}
	send(c.limit, prometheus.GaugeValue, c.broker.Limit())
	all, _ := c.broker.Usage()
	for _, u := range all {
		send(c.granted, prometheus.GaugeValue, u.Granted, u.Class.String())
		send(c.waiting, prometheus.GaugeValue, int64(u.Waiting), u.Class.String())
		send(c.refused, prometheus.CounterValue, u.Refused, u.Class.String())
	}
}
