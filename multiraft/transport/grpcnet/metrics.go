package grpcnet

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// linkStats counts the traffic with one node in one class, over both streams.
type linkStats struct {
	framesOut, messagesOut, bytesOut atomic.Uint64
	framesIn, messagesIn, bytesIn    atomic.Uint64
	dropped                          atomic.Uint64 // Raft messages
	dials, breaks                    atomic.Uint64
	failedDials                      atomic.Uint64
}

func (s *linkStats) sent(bytes, messages int) {
	s.framesOut.Add(1)
	s.messagesOut.Add(uint64(messages))
	s.bytesOut.Add(uint64(bytes))
}

func (s *linkStats) received(bytes, messages int) {
	s.framesIn.Add(1)
	s.messagesIn.Add(uint64(messages))
	s.bytesIn.Add(uint64(bytes))
}

// metrics reads the counters when they are collected. So counting costs an atomic addition and no lookup.
type metrics struct {
	t                                          *Transport
	frames, messages, bytes                    *prometheus.Desc
	dropped, dials, breaks                     *prometheus.Desc
	queueMessages, queueBytes, inFlight, alive *prometheus.Desc
	streams                                    *prometheus.Desc
	etcd                                       etcdMetrics
}

// etcdMetrics are the metrics that etcd has of its connections to other members, under etcd's names.
type etcdMetrics struct {
	sent, received, failures *prometheus.Desc
	roundTrips               *prometheus.HistogramVec // by node; collected only for nodes of the cluster
}

func newEtcdMetrics() etcdMetrics {
	desc := func(name, help, label string) *prometheus.Desc {
		return prometheus.NewDesc("etcd_network_peer_"+name, help, []string{label}, nil)
	}
	return etcdMetrics{
		sent:     desc("sent_bytes_total", "Bytes sent to a node.", "To"),
		received: desc("received_bytes_total", "Bytes received from a node.", "From"),
		failures: desc("sent_failures_total",
			"Dropped Raft messages, failed connection attempts and broken connections to a node.",
			"To"),
		roundTrips: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "etcd_network_peer_round_trip_time_seconds",
			Help:    "Round-trip time to a node, sampled every " + pingEvery.String() + ".",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 16), // etcd's
		}, []string{"To"}),
	}
}

func newMetrics(t *Transport) *metrics {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("pontoon_transport_"+name, help, append([]string{"node"}, labels...), nil)
	}
	return &metrics{
		t:             t,
		frames:        desc("frames_total", "Frames exchanged with a node, including pings.", "class", "direction"),
		messages:      desc("messages_total", "Messages exchanged with a node.", "class", "direction"),
		bytes:         desc("bytes_total", "Bytes of the frames exchanged with a node.", "class", "direction"),
		dropped:       desc("raft_dropped_total", "Raft messages dropped because there was no connection or the queue was full."),
		dials:         desc("connects_total", "Attempts to connect to a node.", "class"),
		breaks:        desc("breaks_total", "Outgoing streams to a node that failed.", "class"),
		queueMessages: desc("queue_messages", "Messages queued for a node.", "class"),
		queueBytes:    desc("queue_bytes", "Bytes queued for a node.", "class"),
		inFlight:      desc("calls_in_flight", "Calls waiting for a node's response.", "class"),
		alive:         desc("alive", "Whether the node has responded within the liveness timeout."),
		streams:       desc("streams", "Streams to a node, by protocol: frames or grpc.", "class", "protocol"),
		etcd:          newEtcdMetrics(),
	}
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.frames, m.messages, m.bytes, m.dropped, m.dials, m.breaks,
		m.queueMessages, m.queueBytes, m.inFlight, m.alive, m.streams,
		m.etcd.sent, m.etcd.received, m.etcd.failures} {
		ch <- d
	}
	m.etcd.roundTrips.Describe(ch)
}

// Collect implements prometheus.Collector.
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	counter := func(d *prometheus.Desc, v *atomic.Uint64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v.Load()), labels...)
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	for _, p := range m.t.peers() {
		if _, ok := m.t.cfg.Resolve(p.id); !ok {
			continue // it was removed from the cluster, so its silence is expected
		}
		node := p.id.String()
		up := 0.0
		if p.liveness.Alive() {
			up = 1
		}
		gauge(m.alive, up, node)
		m.collectEtcd(ch, p)
		counter(m.dropped, &p.stats[calls.Raft].dropped, node)
		for c := range calls.NumClasses {
			s, class := &p.stats[c], c.String()
			counter(m.frames, &s.framesOut, node, class, "out")
			counter(m.frames, &s.framesIn, node, class, "in")
			counter(m.messages, &s.messagesOut, node, class, "out")
			counter(m.messages, &s.messagesIn, node, class, "in")
			counter(m.bytes, &s.bytesOut, node, class, "out")
			counter(m.bytes, &s.bytesIn, node, class, "in")
			counter(m.dials, &s.dials, node, class)
			counter(m.breaks, &s.breaks, node, class)
			if l := p.links[c].Load(); l != nil {
				messages, bytes, inFlight := l.size()
				gauge(m.queueMessages, float64(messages), node, class)
				gauge(m.queueBytes, float64(bytes), node, class)
				gauge(m.inFlight, float64(inFlight), node, class)
				if protocol := l.protocol(); protocol != "" {
					gauge(m.streams, 1, node, class, protocol)
				}
			}
		}
	}
}

func (m *etcdMetrics) roundTripsTo(n ids.NodeID) prometheus.Histogram {
	return m.roundTrips.WithLabelValues(n.String()).(prometheus.Histogram) // it is that, by its documentation
}

func (m *metrics) collectEtcd(ch chan<- prometheus.Metric, p *peer) {
	var sent, received, failures uint64
	for c := range p.stats {
		s := &p.stats[c]
		sent += s.bytesOut.Load()
		received += s.bytesIn.Load()
		failures += s.dropped.Load() + s.failedDials.Load() + s.breaks.Load()
	}
	counter := func(d *prometheus.Desc, v uint64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), p.id.String())
	}
	counter(m.etcd.sent, sent)
	counter(m.etcd.received, received)
	counter(m.etcd.failures, failures)
	ch <- p.roundTrips
}
