package placement

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// serviceMetrics reads the machine's counters when they are collected, so they cost nothing in an exchange.
type serviceMetrics struct{ service *Service }

var holdLabels = []string{"id", "reader"}

var (
	descServing    = prometheus.NewDesc("pontoon_sequencer_serving", "1 if this node is the sequencer and its lease holds.", nil, nil)
	descEpoch      = prometheus.NewDesc("pontoon_sequencer_epoch", "Newest epoch in this replica's catalog.", nil, nil)
	descLease      = prometheus.NewDesc("pontoon_sequencer_lease_remaining_seconds", "How long the sequencer lease still holds; 0 elsewhere.", nil, nil)
	descIssued     = prometheus.NewDesc("pontoon_sequencer_revisions_total", "Revisions given out by this process.", nil, nil)
	descServed     = prometheus.NewDesc("pontoon_sequencer_exchanges_total", "Exchanges answered by this process.", nil, nil)
	descRefused    = prometheus.NewDesc("pontoon_sequencer_refused_total", "Exchanges refused: not the sequencer, or a session that is over.", nil, nil)
	descCeilings   = prometheus.NewDesc("pontoon_sequencer_ceiling_raises_total", "Ceiling raises proposed.", nil, nil)
	descSuperseded = prometheus.NewDesc("pontoon_sequencer_superseded_total", "Registrations reported as superseded or refused.", nil, nil)
	descSessions   = prometheus.NewDesc("pontoon_sequencer_sessions", "Sessions of this epoch.", nil, nil)
	descRegistered = prometheus.NewDesc("pontoon_sequencer_registrations", "Ranges with a registered leader in this epoch.", nil, nil)
	descFloor      = prometheus.NewDesc("pontoon_compaction_floor", "Logical compaction floor in this replica's catalog; -1 before the first.", nil, nil)
	descHold       = prometheus.NewDesc("pontoon_hold_revision",
		"Versions above this revision are kept for a reader, also if they are compacted.", holdLabels, nil)
	descHoldAge = prometheus.NewDesc("pontoon_hold_age_seconds",
		"For how long the placement leader has known a hold of history; 0 elsewhere.", holdLabels, nil)
	descQuota = prometheus.NewDesc("pontoon_quota_used_ratio",
		"How much of a quota is used, by the limit that is used most; only at the placement leader. "+
			"The label is the ID in pontoon quota list.",
		[]string{"quota"}, nil)
)

func newServiceMetrics(r prometheus.Registerer, s *Service) *serviceMetrics {
	m := &serviceMetrics{s}
	if r != nil {
		r.MustRegister(m)
	}
	return m
}

// Describe implements prometheus.Collector.
func (m *serviceMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descServing, descEpoch, descLease, descIssued, descServed, descRefused, descCeilings, descSuperseded, descSessions,
		descRegistered, descFloor, descHold, descHoldAge, descQuota, descRanges, descNodes, descMayFail, descPaused,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (m *serviceMetrics) Collect(ch chan<- prometheus.Metric) {
	s := m.service
	s.mu.Lock()
	stats, sessions, registered := s.mu.machine.Stats()
	left := s.mu.machine.LeaseLeft(s.cfg.Clock.Now())
	_, _, serving := s.mu.machine.Serving()
	epoch, floor := s.mu.catalog.Sequencer().Epoch, s.mu.catalog.Floor()
	holds, now := s.mu.catalog.Holds(), s.cfg.Clock.Now()
	ages := make([]time.Duration, len(holds))
	for i, h := range holds {
		if w, ok := s.mu.holds[h.ID]; ok {
			ages[i] = now - w.begun
		}
	}
	s.mu.Unlock()
	for i, h := range holds {
		labels := []string{strconv.FormatUint(h.ID, 16), h.Note}
		ch <- prometheus.MustNewConstMetric(descHold, prometheus.GaugeValue, float64(h.Revision), labels...)
		ch <- prometheus.MustNewConstMetric(descHoldAge, prometheus.GaugeValue, ages[i].Seconds(), labels...)
	}
	if s.leads() {
		for id, used := range s.reports.quotaUse() {
			ch <- prometheus.MustNewConstMetric(descQuota, prometheus.GaugeValue, used, id)
		}
		s.findings.collect(ch)
	}
	gauge := func(d *prometheus.Desc, v float64) { ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }
	count := func(d *prometheus.Desc, v uint64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v))
	}
	up := 0.0
	if serving && (left > 0 || s.cfg.Proof == ProofQuorum) {
		up = 1
	}
	gauge(descServing, up)
	gauge(descEpoch, float64(epoch))
	gauge(descLease, left.Seconds())
	count(descIssued, stats.Revisions)
	count(descServed, stats.Exchanges)
	count(descRefused, stats.Refused)
	count(descCeilings, stats.Ceilings)
	count(descSuperseded, stats.Standings)
	gauge(descSessions, float64(sessions))
	gauge(descRegistered, float64(registered))
	gauge(descFloor, float64(floor))
}

// clientMetrics count a node's exchanges.
type clientMetrics struct {
	joins, exchanges, sessions prometheus.Counter
	leaderChanges              prometheus.Counter // etcd's name
	latency                    prometheus.Histogram
}

func newClientMetrics(r prometheus.Registerer, c *Client) *clientMetrics {
	m := &clientMetrics{
		joins: prometheus.NewCounter(prometheus.CounterOpts{Name: "pontoon_exchange_joins_total",
			Help: "Joins of this node's range leaders; per exchange: divide by pontoon_exchange_sent_total."}),
		exchanges: prometheus.NewCounter(prometheus.CounterOpts{Name: "pontoon_exchange_sent_total", Help: "Exchanges begun by this node."}),
		sessions:  prometheus.NewCounter(prometheus.CounterOpts{Name: "pontoon_exchange_sessions_total", Help: "Sessions opened with a sequencer."}),
		leaderChanges: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "etcd_server_leader_changes_seen_total",
			Help: "Sequencers that this node has met. Each of them led the placement group.",
		}),
		latency: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "pontoon_exchange_duration_seconds",
			Help: "From an exchange's sending to its answer.", Buckets: prometheus.ExponentialBuckets(1e-6, 4, 12)}),
	}
	if r != nil {
		silent := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "pontoon_exchange_silent_seconds",
			Help: "Since the sequencer's newest answer."}, func() float64 { return c.Silent().Seconds() })
		r.MustRegister(m.joins, m.exchanges, m.sessions, m.leaderChanges, m.latency, silent)
	}
	return m
}

func (m *clientMetrics) joined()                  { m.joins.Inc() }
func (m *clientMetrics) exchanged()               { m.exchanges.Inc() }
func (m *clientMetrics) answered(d time.Duration) { m.latency.Observe(d.Seconds()) }
