package multiraft

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// roleNone stands for no replica.
const roleNone Role = 255

func (r Role) String() string {
	switch r {
	case Follower:
		return "follower"
	case Candidate:
		return "candidate"
	case Leader:
		return "leader"
	case Learner:
		return "learner"
	}
	return "none"
}

// EtcdMetrics are the metrics that etcd has of its Raft group, under etcd's names. They count the entries of
// all groups of a node, so its hosts share them. The counts never fall, also when a replica leaves the node.
type EtcdMetrics struct{ committed, applied, lateHeartbeats atomic.Uint64 }

// NewEtcdMetrics registers the metrics; reg may be nil. They are gauges, because etcd's are.
func NewEtcdMetrics(reg prometheus.Registerer) *EtcdMetrics {
	m := new(EtcdMetrics)
	if reg == nil {
		return m
	}
	gauge := func(name, help string, of *atomic.Uint64) {
		reg.MustRegister(prometheus.NewGaugeFunc(
			prometheus.GaugeOpts{Namespace: "etcd", Subsystem: "server", Name: name, Help: help},
			func() float64 { return float64(of.Load()) }))
	}
	gauge("proposals_committed_total", "Log entries committed by all replicas on this node.", &m.committed)
	gauge("proposals_applied_total", "Log entries applied by all replicas on this node.", &m.applied)
	reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "etcd", Subsystem: "server", Name: "heartbeat_send_failures_total",
		Help: "Ticks delayed so long that leaders on this node missed a heartbeat.",
	}, func() float64 { return float64(m.lateHeartbeats.Load()) }))
	return m
}

// lateAfter is the number of heartbeat intervals between two ticks from which on heartbeats are late, as in
// etcd.
const lateAfter = 2

// countLate counts a late tick, if one of the ticked groups is led here.
func (h *Host) countLate(groups []*Group) {
	now := time.Now()
	late := !h.lastTick.at.IsZero() && now.Sub(h.lastTick.at) > lateAfter*h.cfg.HeartbeatInterval
	h.lastTick.at = now
	led := func(g *Group) bool { return ids.NodeID(g.leaderNode.Load()) == h.cfg.Node }
	if late && slices.ContainsFunc(groups, led) {
		h.cfg.Etcd.lateHeartbeats.Add(1)
	}
}

// metrics belong to one host. None has a label per range.
type metrics struct {
	groups           *prometheus.GaugeVec
	awake            prometheus.Gauge
	stopped          prometheus.Gauge
	elections        prometheus.Counter
	failovers        prometheus.Counter
	damaged          prometheus.Counter
	turns            prometheus.Counter
	proposals        prometheus.Counter
	earlyProposals   prometheus.Counter
	reloads          prometheus.Counter
	truncations      prometheus.Counter
	syncSeconds      prometheus.Histogram
	syncGroups       prometheus.Histogram
	syncEntries      prometheus.Histogram
	sentMessages     prometheus.Counter
	received         prometheus.Counter
	droppedSend      prometheus.Counter
	droppedNoNode    prometheus.Counter
	droppedUnknown   prometheus.Counter
	droppedFull      prometheus.Counter
	droppedMalformed prometheus.Counter
	droppedUnproven  prometheus.Counter
	snapshots        *prometheus.CounterVec
	snapshotBytes    *prometheus.CounterVec

	all []prometheus.Collector
}

func newMetrics(heartbeat time.Duration) *metrics {
	m := new(metrics)
	opts := func(n, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "pontoon", Subsystem: "raft", Name: n, Help: help}
	}
	counter := func(n, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts(opts(n, help)))
		m.all = append(m.all, c)
		return c
	}
	histogram := func(n, help string, buckets []float64) prometheus.Histogram {
		h := prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "pontoon", Subsystem: "raft", Name: n, Help: help, Buckets: buckets,
		})
		m.all = append(m.all, h)
		return h
	}
	m.groups = prometheus.NewGaugeVec(prometheus.GaugeOpts(opts("groups", "Replicas on this node by role.")), []string{"role"})
	m.awake = prometheus.NewGauge(prometheus.GaugeOpts(opts("groups_awake", "Replicas that receive Raft ticks.")))
	m.stopped = prometheus.NewGauge(prometheus.GaugeOpts(opts("replicas_stopped", "Stopped replicas that have yet to be replaced.")))
	m.snapshots = prometheus.NewCounterVec(prometheus.CounterOpts(
		opts("snapshots_total", "Range snapshots by direction and result.")), []string{"direction", "result"})
	m.snapshotBytes = prometheus.NewCounterVec(prometheus.CounterOpts(
		opts("snapshot_bytes_total", "Bytes of range snapshots by direction.")), []string{"direction"})
	interval := prometheus.NewGauge(prometheus.GaugeOpts(
		opts("heartbeat_interval_seconds", "Configured heartbeat interval.")))
	interval.Set(heartbeat.Seconds())
	m.all = append(m.all, m.groups, m.awake, m.stopped, m.snapshots, m.snapshotBytes, interval)
	m.elections = counter("elections_won_total", "Elections won by replicas on this node.")
	m.failovers = counter("failover_elections_total",
		"Elections started by replicas on this node that lost their leader. Excludes leadership transfers and new ranges.")
	m.damaged = counter("replicas_damaged_total", "Replicas that stopped permanently.")
	m.turns = counter("turns_total", "Times that a worker processed a Raft group.")
	m.proposals = counter("proposals_total", "Entries appended by leaders on this node.")
	m.earlyProposals = counter("early_proposals_total", "Entries replicated while the sequencer's proof was in flight.")
	m.reloads = counter("reloads_total", "Times that a leader on this node dropped unproven entries and stepped down.")
	m.truncations = counter("log_truncations_total", "Log truncations.")
	m.syncSeconds = histogram("log_sync_duration_seconds", "Time to write and sync one batch of the log writer.",
		prometheus.ExponentialBuckets(0.00005, 2, 16))
	m.syncGroups = histogram("log_sync_groups", "Raft group appends per log sync.",
		prometheus.ExponentialBuckets(1, 2, 12))
	m.syncEntries = histogram("log_sync_entries", "Log entries per log sync.", prometheus.ExponentialBuckets(1, 2, 12))
	m.sentMessages = counter("messages_sent_total", "Raft messages passed to the transport.")
	m.received = counter("messages_received_total", "Raft messages received from other nodes.")
	dropped := prometheus.NewCounterVec(prometheus.CounterOpts(
		opts("messages_dropped_total", "Raft messages dropped, by reason.")), []string{"reason"})
	m.all = append(m.all, dropped)
	m.droppedSend = dropped.WithLabelValues("not connected or queue full")
	m.droppedNoNode = dropped.WithLabelValues("node unknown")
	m.droppedUnknown = dropped.WithLabelValues("replica unknown")
	m.droppedFull = dropped.WithLabelValues("inbox full")
	m.droppedMalformed = dropped.WithLabelValues("malformed")
	m.droppedUnproven = dropped.WithLabelValues("unproven")
	return m
}

func (m *metrics) register(r prometheus.Registerer) error {
	if r == nil {
		return nil
	}
	var errs []error
	for _, c := range m.all {
		errs = append(errs, r.Register(c))
	}
	return errors.Join(errs...)
}

// moved counts a replica that has changed its role.
func (m *metrics) moved(from, to Role) {
	if from == to {
		return
	}
	if from != roleNone {
		m.groups.WithLabelValues(from.String()).Dec()
	}
	if to != roleNone {
		m.groups.WithLabelValues(to.String()).Inc()
	}
}
