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
	descServing    = prometheus.NewDesc("pontoon_sequencer_serving", "Whether this node is the sequencer and can assign revisions.", nil, nil)
	descEpoch      = prometheus.NewDesc("pontoon_sequencer_epoch", "Newest epoch in this replica's catalog.", nil, nil)
	descLease      = prometheus.NewDesc("pontoon_sequencer_lease_remaining_seconds", "Time remaining on the sequencer lease, or 0 on other nodes.", nil, nil)
	descIssued     = prometheus.NewDesc("pontoon_sequencer_revisions_total", "Revisions issued by this process.", nil, nil)
	descServed     = prometheus.NewDesc("pontoon_sequencer_exchanges_total", "Exchanges served by this process.", nil, nil)
	descRefused    = prometheus.NewDesc("pontoon_sequencer_refused_total", "Exchanges rejected because this node is not the sequencer or the session has ended.", nil, nil)
	descCeilings   = prometheus.NewDesc("pontoon_sequencer_ceiling_raises_total", "Proposals to raise the revision ceiling.", nil, nil)
	descSuperseded = prometheus.NewDesc("pontoon_sequencer_superseded_total", "Registrations reported as superseded or rejected.", nil, nil)
	descSessions   = prometheus.NewDesc("pontoon_sequencer_sessions", "Sequencer sessions in the current epoch.", nil, nil)
	descRegistered = prometheus.NewDesc("pontoon_sequencer_registrations", "Ranges with a registered leader in this epoch.", nil, nil)
	descFloor      = prometheus.NewDesc("pontoon_compaction_floor", "Logical compaction floor in this replica's catalog, or -1 before the first compaction.", nil, nil)
	descHold       = prometheus.NewDesc("pontoon_hold_revision",
		"Revision above which history is retained for a reader, even if compacted.", holdLabels, nil)
	descHoldAge = prometheus.NewDesc("pontoon_hold_age_seconds",
		"Age of a history hold as seen by the placement leader, or 0 on other nodes.", holdLabels, nil)
	descDecisions = prometheus.NewDesc("pontoon_txn_placement_bytes",
		"Size of the transaction batches that the placement leader is deciding or still stores, or 0 on other nodes.", nil, nil)
)

// Describe implements prometheus.Collector.
func (m *serviceMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descServing, descEpoch, descLease, descIssued, descServed, descRefused, descCeilings, descSuperseded, descSessions,
		descRegistered, descFloor, descHold, descHoldAge, descDecisions,
	} {
		ch <- d
	}
	m.service.control.Describe(ch)
}

// Collect implements prometheus.Collector.
func (m *serviceMetrics) Collect(ch chan<- prometheus.Metric) {
	s := m.service
	s.seq.mu.Lock()
	stats, sessions, registered := s.seq.mu.machine.Stats()
	left := s.seq.mu.machine.LeaseLeft(s.cfg.Clock.Now())
	_, _, serving := s.seq.mu.machine.Serving()
	s.seq.mu.Unlock()
	s.mu.Lock()
	epoch, floor := s.mu.catalog.Sequencer().Epoch, s.mu.catalog.Floor()
	holds, now := s.mu.catalog.Holds(), s.cfg.Clock.Now()
	ages := make([]time.Duration, len(holds))
	for i, h := range holds {
		if w, ok := s.mu.expiries.holds[h.ID]; ok {
			ages[i] = now - w.begun
		}
	}
	s.mu.Unlock()
	for i, h := range holds {
		labels := []string{strconv.FormatUint(h.ID, 16), h.Note}
		ch <- prometheus.MustNewConstMetric(descHold, prometheus.GaugeValue, float64(h.Revision), labels...)
		ch <- prometheus.MustNewConstMetric(descHoldAge, prometheus.GaugeValue, ages[i].Seconds(), labels...)
	}
	s.control.Collect(ch)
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
	gauge(descDecisions, float64(s.decisions.stored.Load()))
}
