package router

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// timing records how long the phases of a request took.
type timing struct {
	start    time.Time
	sent     time.Time // when the last attempt began; zero if there was only one
	attempts int       // number of failed attempts
	why      error     // error of the last failed attempt
	// Reads: the time that the last attempt has spent on claims, on undecided transactions, on waiting for
	// local replicas, on reading, and on waiting for other nodes that read.
	claim, settle, apply, read, remote spent
	first                              *Route       // the first range that the request touches
	ranges                             []*Route     // for reads: all ranges
	asked                              ids.NodeID   // for mutations: the node that was asked last
	revision                           ids.Revision // for reads: the current revision
	several                            bool         // for mutations: the keys lie in several ranges
	slow, logged                       bool         // counted as slow, and chosen for the log; see logsSlow
	// Reads in chunks: the time of all their failed attempts, and the time that the caller has spent on the chunks.
	failedChunks, encode time.Duration
}

func (t *timing) on(r *Route) { t.first = r }

// retrying records a failed attempt, and resets the phase times for the next one.
func (t *timing) retrying(why error) {
	t.sent, t.why = time.Now(), why
	t.claim, t.settle, t.apply, t.read, t.remote = spent{}, spent{}, spent{}, spent{}, spent{}
}

// addChunk adds the timing of the read of one chunk, which has covered some ranges.
func (t *timing) addChunk(chunk *timing, routes []*Route) {
	t.claim.merge(chunk.claim)
	t.settle.merge(chunk.settle)
	t.apply.merge(chunk.apply)
	t.read.merge(chunk.read)
	t.remote.merge(chunk.remote)
	t.attempts += chunk.attempts
	if chunk.why != nil {
		t.failedChunks += chunk.failedTime()
		t.why = chunk.why
	}
	for _, r := range routes {
		if n := len(t.ranges); n == 0 || t.ranges[n-1].desc.ID != r.desc.ID {
			t.ranges = append(t.ranges, r)
		}
	}
}

// failedTime returns the time of the failed attempts, including the pauses after them.
func (t *timing) failedTime() time.Duration {
	if t.sent.IsZero() {
		return t.failedChunks
	}
	return t.sent.Sub(t.start)
}

// spent is the total time of one phase over all ranges, with the range and the node of its longest wait.
type spent struct {
	total, most time.Duration
	on          *Route
	node        ids.NodeID
}

func (s *spent) add(d time.Duration, on *Route, node ids.NodeID) {
	if s.total += d; d >= s.most {
		s.most, s.on, s.node = d, on, node
	}
}

func (s *spent) merge(other spent) {
	s.total += other.total
	if other.most > s.most {
		s.most, s.on, s.node = other.most, other.on, other.node
	}
}

// phase is a part of a request's time.
type phase struct {
	spent
	name string // the field name in the log
	text string // the description that operators see
}

// phases returns where the time of a request went, in this order. The rest of the time went into finding the
// ranges, sorting, and waiting for a CPU.
func (t *timing) phases(req proto.Message, took time.Duration) []phase {
	failed := phase{name: "retrying"}
	if failed.total = t.failedTime(); failed.total > 0 {
		failed.text = "failed attempts: " + t.whyText()
	}
	if _, isRange := req.(*pb.RangeRequest); isRange || len(t.ranges) > 0 {
		return []phase{
			failed,
			{t.claim, "waited_for_claim", "asking for the current revision"},
			{t.settle, "waited_for_txn", "waiting for a transaction"},
			{t.apply, "waited_for_apply", "waiting for a replica that was behind"},
			{t.read, "read", "reading"},
			{t.remote, "waited_for_node", "reading on another node"},
			{spent{total: t.encode}, "encoding", "encoding the response"},
		}
	}
	last := spent{total: took - failed.total, on: t.first, node: t.asked}
	if t.several {
		last.node = 0
		return []phase{failed, {last, "in_transaction", "transaction over several ranges"}}
	}
	return []phase{failed, {last, "in_lane", "writing"}}
}

// requestLog reports requests that have ended: slow ones to the log and to operators, traced ones to the tracer.
type requestLog struct {
	self      ids.NodeID
	threshold time.Duration // the duration from which a request counts as slow
	caller    func(context.Context) (address, user string)
	tracer    Tracer // may be nil
	log       *zap.Logger
	slowCount prometheus.Counter
	slow      slowRequests
}

// traces reports whether a request is traced.
func (l *requestLog) traces(ctx context.Context) bool {
	return l.tracer != nil && l.tracer.Traces(ctx)
}

// traceOf returns the trace header for calls to other nodes, or nil if the request is not traced.
func (l *requestLog) traceOf(ctx context.Context) []byte {
	if l.tracer == nil {
		return nil
	}
	return l.tracer.Header(ctx)
}

// slowTextMax limits the length of the error text that is kept with a slow request.
const slowTextMax = 200

func (t *timing) whyText() string {
	if t.why == nil {
		return "unknown"
	}
	return cut(t.why.Error(), slowTextMax)
}

func cut(s string, most int) string {
	if len(s) <= most {
		return s
	}
	return strings.ToValidUTF8(s[:most], "") + "…"
}

// Limits of a slow request's log line: the number of keys, the bytes of each key, and the number of ranges.
const (
	slowKeysMax     = 4
	slowKeyBytesMax = 64
	slowRangesMax   = 8
)

// logsSlow reports whether a request is slow and the rate limit allows logging it. It counts each slow request only
// once, even if it is called again.
func (l *requestLog) logsSlow(t *timing, took time.Duration) bool {
	if !t.slow && took >= l.threshold {
		l.slowCount.Inc()
		t.slow, t.logged = true, l.slow.admit()
	}
	return t.logged
}

// finish ends the timing of a request. A slow request is logged with its keys, its ranges and the time of
// each phase, but without values. It is also kept for operators.
func (l *requestLog) finish(ctx context.Context, t *timing, req proto.Message, err error) {
	took := time.Since(t.start)
	slow := l.logsSlow(t, took)
	traced := l.traces(ctx)
	if !slow && !traced {
		return
	}
	if errors.Is(err, fs.SkipAll) { // the caller of ReadPieces needs no more keys
		err = nil
	}
	phases := t.phases(req, took)
	r := newSlowRequest(req, took, phases, err)
	if traced {
		l.tracer.Parts(ctx, t.start, r)
	}
	if !slow {
		return
	}
	r.Client, r.User = l.caller(ctx)
	r.Node = uint64(l.self)
	l.slow.add(r)
	fields := make([]zap.Field, 0, 16)
	fields = append(fields, zap.Duration("took", took))
	fields = append(fields, t.whatFor(req)...)
	fields = append(fields, zap.Uint64s("ranges", t.rangeIDs()))
	if n := len(t.ranges); n > slowRangesMax {
		fields = append(fields, zap.Int("of_ranges", n))
	}
	fields = append(fields, zap.Int("retries", t.attempts))
	for _, p := range phases {
		fields = append(fields, zap.Duration(p.name, p.total))
	}
	if t.asked != 0 {
		fields = append(fields, zap.Stringer("leader", t.asked))
	}
	if err != nil {
		fields = append(fields, zap.Error(err))
	}
	l.log.Warn("slow request", fields...)
}

// whatFor returns the log fields that describe the request.
func (t *timing) whatFor(req proto.Message) []zap.Field {
	name := func(n string) zap.Field { return zap.String("request", n) }
	switch r := req.(type) {
	case *pb.RangeRequest:
		return []zap.Field{name("Range"), zap.Strings("keys", []string{spanText(r.Key, r.RangeEnd)}),
			zap.Bool("serializable", r.Serializable), zap.Int64("limit", r.Limit),
			zap.Int64("at", r.Revision)}
	case *pb.PutRequest:
		return []zap.Field{name("Put"), zap.Strings("keys", []string{keyText(r.Key)}),
			zap.Int("value_bytes", len(r.Value))}
	case *pb.DeleteRangeRequest:
		return []zap.Field{name("DeleteRange"), zap.Strings("keys", []string{spanText(r.Key, r.RangeEnd)})}
	case *pb.TxnRequest:
		k := keyList{}
		k.addTxn(r)
		return []zap.Field{name("Txn"), zap.Strings("keys", k.texts), zap.Int("of_keys", k.n),
			zap.Int("compares", len(r.Compare)), zap.Int("success", len(r.Success)),
			zap.Int("failure", len(r.Failure))}
	}
	return nil
}

func (t *timing) rangeIDs() []uint64 {
	routes := t.ranges
	if len(routes) == 0 && t.first != nil {
		routes = []*Route{t.first}
	}
	out := make([]uint64, 0, min(len(routes), slowRangesMax))
	for _, r := range routes[:cap(out)] {
		out = append(out, uint64(r.desc.ID))
	}
	return out
}

// keyText formats a key for the log: quoted, and shortened if it is long.
func keyText(key []byte) string {
	if len(key) <= slowKeyBytesMax {
		return strconv.Quote(string(key))
	}
	return fmt.Sprintf("%q… (%d bytes)", key[:slowKeyBytesMax], len(key))
}

// spanText formats the keys of a range or delete request.
func spanText(key, rangeEnd []byte) string {
	switch {
	case len(rangeEnd) == 0:
		return keyText(key)
	case len(rangeEnd) == 1 && rangeEnd[0] == 0:
		return "[" + keyText(key) + ", end)"
	}
	return "[" + keyText(key) + ", " + keyText(rangeEnd) + ")"
}

// keyList collects the first keys of a txn.
type keyList struct {
	texts           []string
	first, firstEnd []byte
	n               int
}

func (k *keyList) add(key, rangeEnd []byte) {
	if k.n == 0 {
		k.first, k.firstEnd = key, rangeEnd
	}
	if k.n++; len(k.texts) < slowKeysMax {
		k.texts = append(k.texts, spanText(key, rangeEnd))
	}
}

func (k *keyList) addTxn(r *pb.TxnRequest) {
	for _, c := range r.Compare {
		k.add(c.Key, c.RangeEnd)
	}
	for _, ops := range [][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				k.add(o.RequestRange.Key, o.RequestRange.RangeEnd)
			case *pb.RequestOp_RequestPut:
				k.add(o.RequestPut.Key, nil)
			case *pb.RequestOp_RequestDeleteRange:
				k.add(o.RequestDeleteRange.Key, o.RequestDeleteRange.RangeEnd)
			case *pb.RequestOp_RequestTxn:
				k.addTxn(o.RequestTxn)
			}
		}
	}
}
