package api

import (
	"context"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/usage"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// pace measures the rate and the latency of this node's client requests. Each request costs one atomic addition.
type pace struct {
	writes, reads latencies
	users         usage.Meter // only with auth enabled
	sampled       crossing.Sampler

	mu   sync.Mutex
	past []paceSample // guarded by mu: the oldest first
}

// paceSample has the counters at one time.
type paceSample struct {
	at            time.Time
	writes, reads [latencyBuckets]uint64
	events        float64
}

// paceOver is the time over which rates are measured, and paceEvery the least time between two samples.
const (
	paceOver  = 10 * time.Second
	paceEvery = time.Second
)

// latencies counts durations. Each power of two of nanoseconds has eight buckets, so a bucket is an
// eighth larger than the one before.
type latencies [latencyBuckets]atomic.Uint64

const latencyBuckets = 8 * 40

func (l *latencies) observe(d time.Duration) {
	n := uint64(max(d, 8))
	exp := bits.Len64(n) - 4 // n >> exp is 8 … 15
	l[min(exp*8+int(n>>exp)-8, latencyBuckets-1)].Add(1)
}

func (l *latencies) load() (out [latencyBuckets]uint64) {
	for i := range l {
		out[i] = l[i].Load()
	}
	return out
}

// between returns how many durations were counted between two samples, and their 99th percentile.
func between(from, to *[latencyBuckets]uint64) (n uint64, p99 time.Duration) {
	for i := range to {
		n += to[i] - from[i]
	}
	seen := uint64(0)
	for i := range to {
		if seen += to[i] - from[i]; n > 0 && 100*seen >= 99*n {
			return n, time.Duration(i%8+9) << (i / 8)
		}
	}
	return n, 0
}

// spent returns the sum of the durations that were counted between two samples, in seconds.
func spent(from, to *[latencyBuckets]uint64) (seconds float64) {
	for i := range to {
		seconds += float64(to[i]-from[i]) * (time.Duration(i%8+8) << (i / 8)).Seconds()
	}
	return seconds
}

// Rates returns what the clients of this node have done in the last seconds.
func (svc *Services) Rates() *pontoonpb.Rates {
	now := paceSample{at: time.Now(), writes: svc.pace.writes.load(), reads: svc.pace.reads.load()}
	hub := svc.quotas.hub
	now.events = hub.Released()
	stalled, longest := hub.Stalled()
	out := &pontoonpb.Rates{
		EventLateMs: hub.Late().Milliseconds(), StalledWatchers: uint32(stalled), StalledMs: longest.Milliseconds(),
	}
	p := &svc.pace
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.past) > 1 && now.at.Sub(p.past[1].at) >= paceOver {
		p.past = p.past[1:]
	}
	if len(p.past) > 0 {
		was := &p.past[0]
		seconds := max(now.at.Sub(was.at).Seconds(), 0.001)
		writes, slowWrite := between(&was.writes, &now.writes)
		reads, slowRead := between(&was.reads, &now.reads)
		out.Writes, out.Reads = float64(writes)/seconds, float64(reads)/seconds
		out.WriteP99Us, out.ReadP99Us = slowWrite.Microseconds(), slowRead.Microseconds()
		out.InFlight = (spent(&was.writes, &now.writes) + spent(&was.reads, &now.reads)) / seconds
		out.Events = (now.events - was.events) / seconds
	}
	if n := len(p.past); n == 0 || now.at.Sub(p.past[n-1].at) >= paceEvery {
		p.past = append(p.past, now)
	}
	return out
}

// timedKV wraps the KV service and records the latency of its requests.
type timedKV struct {
	pb.KVServer
	pace *pace
}

// Range implements etcdserverpb.KVServer.
func (s timedKV) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return timed(ctx, &s.pace.reads, r, s.KVServer.Range)
}

// Put implements etcdserverpb.KVServer.
func (s timedKV) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return timed(ctx, &s.pace.writes, r, s.KVServer.Put)
}

// DeleteRange implements etcdserverpb.KVServer.
func (s timedKV) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return timed(ctx, &s.pace.writes, r, s.KVServer.DeleteRange)
}

// Txn implements etcdserverpb.KVServer. A transaction that cannot write counts as a read.
func (s timedKV) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	l := &s.pace.reads
	if writes(r) {
		l = &s.pace.writes
	}
	return timed(ctx, l, r, s.KVServer.Txn)
}

// writes reports whether a transaction has anything but reads.
func writes(r *pb.TxnRequest) bool {
	for _, branch := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		for _, o := range branch {
			if o.GetRequestRange() == nil && (o.GetRequestTxn() == nil || writes(o.GetRequestTxn())) {
				return true
			}
		}
	}
	return false
}

func timed[Q, R any](
	ctx context.Context,
	l *latencies,
	q Q,
	serve func(context.Context, Q) (R, error),
) (R, error) {
	begun := time.Now()
	resp, err := serve(ctx, q)
	if err == nil {
		l.observe(time.Since(begun))
	}
	return resp, err
}
