package txn

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// metrics count the results of transactions.
type metrics struct {
	ranges, batched                                         prometheus.Histogram
	outcomes, recoveries, placed                            *prometheus.CounterVec
	phases                                                  *prometheus.HistogramVec
	conflicts, retries, retried, waited, overtaken, aborted prometheus.Counter
	unmet, leftOut                                          prometheus.Counter
	unresolved, wounds, queries, nodeCalls, slowOne         prometheus.Counter
	spreading                                               prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer, s *Service) *metrics {
	const namespace, subsystem = "pontoon", "txn"
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: namespace, Subsystem: subsystem, Name: name, Help: help})
	}
	vec := func(name, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(
			prometheus.CounterOpts{Namespace: namespace, Subsystem: subsystem, Name: name, Help: help}, []string{"outcome"})
	}
	m := &metrics{
		ranges: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "ranges",
			Help: "Ranges locked per transaction attempt.", Buckets: []float64{1, 2, 3, 4, 6, 8, 16, 32, 64, 128, 1024},
		}),
		batched: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "batch_size",
			Help: "Cross-range transactions per batch of two or more.", Buckets: prometheus.ExponentialBuckets(2, 2, 9),
		}),
		phases: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "phase_seconds",
			Help:    "Duration of attempt phases: prepare, commit or finish, and resolve (after the response).",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 15),
		}, []string{"phase"}),
		outcomes:   vec("transactions_total", "Transactions, by the outcome returned to the client."),
		recoveries: vec("recoveries_total", "Anchor responses about blocking attempts, and outcomes propagated for other coordinators."),
		placed:     vec("placement_batches_total", "Batches that the placement group was asked to decide: accepted or declined."),
		conflicts:  counter("conflicts_total", "Attempts rejected by a range, in favor of an older transaction or because it is not accepting locks."),
		retries:    counter("retries_total", "Transaction retries."),
		retried:    counter("retried_total", "Transactions that took more than one attempt."),
		waited:     counter("waited_total", "Transactions that waited for another transaction's locks."),
		overtaken:  counter("overtaken_total", "Attempts already aborted by recovery or a leader change when their coordinator requested a decision."),
		unmet:      counter("unmet_total", "Transactions whose comparisons failed and that were read without locks."),
		leftOut:    counter("left_out_total", "Transactions that left a batch and queued again, because another node's transaction had locked one of their keys."),
		aborted:    counter("aborted_total", "Attempts aborted by their coordinator."),
		unresolved: counter("unresolved_total", "Participants that were not notified of an outcome and were left to recovery."),
		wounds:     counter("wounds_total", "Notifications to attempts on this node that an older transaction is waiting for them."),
		queries:    counter("queries_total", "Requests to anchors about blocking attempts."),
		nodeCalls:  counter("node_calls_total", "Calls to the transaction services of other nodes."),
		slowOne:    counter("slow_total", "Transactions that took longer than the slow-request threshold."),
		spreading: prometheus.NewGauge(prometheus.GaugeOpts{
			Namespace: namespace, Subsystem: subsystem, Name: "unresolved_outcomes",
			Help: "Decided attempts whose participants have not all resolved yet.",
		}),
	}
	m.placed.WithLabelValues("accepted") // exported as 0 from the start
	m.placed.WithLabelValues("declined")
	if reg != nil {
		reg.MustRegister(m.ranges, m.phases, m.outcomes, m.recoveries, m.conflicts, m.retries, m.retried, m.waited, m.overtaken, m.unmet,
			m.aborted, m.unresolved, m.wounds, m.queries, m.nodeCalls, m.slowOne, m.spreading, m.batched, m.placed, m.leftOut,
			prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Namespace: namespace, Subsystem: subsystem, Name: "active_attempts",
				Help: "Attempts coordinated by this node that are in flight, until the last participant responds.",
			}, func() float64 {
				s.mu.Lock()
				defer s.mu.Unlock()
				return float64(len(s.attempts))
			}))
	}
	return m
}

// phase observes a phase that ends now.
func (m *metrics) phase(name string, begun time.Time) {
	m.phases.WithLabelValues(name).Observe(time.Since(begun).Seconds())
}

// finish counts a transaction that is answered.
func (m *metrics) finish(t *transaction, err error) {
	var ambiguous *ids.AmbiguousError
	outcome := "failed"
	switch {
	case err == nil:
		outcome = "done"
	case errors.As(err, &ambiguous):
		outcome = "ambiguous"
	case isRefusal(err):
		outcome = "refused"
	case errors.Is(err, context.Canceled):
		outcome = "canceled"
	case ids.Retryable(err), errors.Is(err, context.DeadlineExceeded), errors.Is(err, rpctypes.ErrGRPCTimeout):
		outcome = "timeout"
	}
	m.outcomes.WithLabelValues(outcome).Inc()
	if t.timing.waited {
		m.waited.Inc()
	}
}

// timing is where the time of a transaction went.
type timing struct {
	begun                      time.Time
	took                       time.Duration
	admitted, prepare, decide  time.Duration // time waiting for admission, and in each phase over all attempts
	attempts, refused, retiled int
	ranges                     int // number of participants in the last attempt
	waited                     bool
	last                       error // why the attempt before the last one failed
}

// These bound what the log shows of keys.
const (
	keysLogged     = 4
	keyBytesLogged = 64
)

// keys is the log's field for the keys of a transaction: first keys that it writes, then keys that it reads.
func (t *transaction) keys() zap.Field {
	if t.revoke != nil {
		return zap.String("lease", leaseString(t.revoke.Id))
	}
	var keys []string
	for _, list := range [][]ids.Span{t.plan.Writes, t.plan.Reads} {
		for _, span := range list {
			if len(keys) == keysLogged {
				keys = append(keys, "…")
				return zap.Strings("keys", keys)
			}
			keys = append(keys, spanString(span))
		}
	}
	return zap.Strings("keys", keys)
}

func spanString(span ids.Span) string {
	cut := func(k []byte) string {
		if len(k) <= keyBytesLogged {
			return ids.KeyString(k)
		}
		return ids.KeyString(k[:keyBytesLogged]) + "…"
	}
	if span.Single() {
		return cut(span.Start)
	}
	return "[" + cut(span.Start) + "," + cut(span.End) + ")"
}

// logSlow logs a slow transaction with its keys, its ranges and where the time went, but without values.
func (t *transaction) logSlow(err error) {
	t.s.metrics.slowOne.Inc()
	if !t.s.log.Core().Enabled(zap.WarnLevel) {
		return
	}
	g := &t.timing
	fields := []zap.Field{
		zap.String("request", requestName(t.op)), zap.Duration("took", g.took), t.keys(), zap.Int("ranges", g.ranges),
		zap.Int("attempts", g.attempts), zap.Int("refused", g.refused), zap.Bool("waited_for_locks", g.waited),
		zap.Duration("waited_for_room", g.admitted), zap.Duration("prepare", g.prepare), zap.Duration("decide", g.decide),
		zap.Uint64("transaction", t.seq),
	}
	if t.anchor != nil {
		fields = append(fields, zap.String("anchor", spanString(keySpan(t.anchor))))
	}
	if g.last != nil {
		fields = append(fields, zap.NamedError("retried_after", g.last))
	}
	if err != nil {
		fields = append(fields, zap.Error(err))
	}
	t.s.log.Warn("slow request", fields...)
}

func requestName(op proto.Message) string {
	if _, ok := op.(*pb.DeleteRangeRequest); ok {
		return "DeleteRange over several ranges"
	}
	return "Txn over several ranges"
}
