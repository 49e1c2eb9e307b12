package router

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// slowKept is how many slow requests are kept.
	slowKept = 256
	// slowKeyKept bounds the bytes of a key that are kept.
	slowKeyKept = 1 << 10
	// slowEvery limits the rate at which slow requests are logged and kept, after a burst of slowKept. Under
	// overload all requests are slow, and describing each would take CPU from serving them.
	slowEvery = 100 * time.Millisecond
)

// slowRequests has the last slow requests.
type slowRequests struct {
	mu   sync.Mutex
	kept []*pontoonpb.SlowRequest // guarded by mu: a ring; the messages are never changed
	next int                      // guarded by mu: where the next one goes
	paid time.Time                // guarded by mu: the time at which the rate limit allows a full burst again
}

// admit reports whether another slow request may be described now.
func (s *slowRequests) admit() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	debt := max(0, s.paid.Sub(now))
	if debt >= slowKept*slowEvery {
		return false
	}
	s.paid = now.Add(debt + slowEvery)
	return true
}

func (s *slowRequests) add(r *pontoonpb.SlowRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.kept) < slowKept {
		s.kept = append(s.kept, r)
		return
	}
	s.kept[s.next] = r
	s.next = (s.next + 1) % slowKept
}

// Slow returns the last slow requests of this node, the newest first. The caller must not change them.
func (c *Client) Slow() []*pontoonpb.SlowRequest { return c.requests.slow.newestFirst() }

func (s *slowRequests) newestFirst() []*pontoonpb.SlowRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]*pontoonpb.SlowRequest, 0, len(s.kept))
	for i := range s.kept {
		out = append(out, s.kept[(s.next+len(s.kept)-1-i)%len(s.kept)])
	}
	return out
}

// newSlowRequest describes a request that has ended, without values. Node, client and user are left unset.
func newSlowRequest(req proto.Message, took time.Duration, phases []phase, err error) *pontoonpb.SlowRequest {
	r := &pontoonpb.SlowRequest{TimeUnixMs: time.Now().UnixMilli(), TookUs: took.Microseconds()}
	switch q := req.(type) {
	case *pb.RangeRequest:
		r.Method, r.Key, r.RangeEnd = "KV/Range", q.Key, q.RangeEnd
	case *pb.PutRequest:
		r.Method, r.Key = "KV/Put", q.Key
	case *pb.DeleteRangeRequest:
		r.Method, r.Key, r.RangeEnd = "KV/DeleteRange", q.Key, q.RangeEnd
	case *pb.TxnRequest:
		k := keyList{}
		k.addTxn(q)
		r.Method, r.Key, r.RangeEnd = "KV/Txn", k.first, k.firstEnd
	}
	// Copy the keys, because the request's own slices may keep a large message in memory.
	r.Key, r.RangeEnd = keptKey(r.Key), keptKey(r.RangeEnd)
	if err != nil {
		r.Error = cut(err.Error(), slowTextMax)
	}
	rest := took
	for _, p := range phases {
		if p.total > 0 {
			r.Parts = append(r.Parts, p.part())
		}
		rest -= p.total
	}
	if rest > took/10 {
		r.Parts = append(r.Parts, &pontoonpb.SlowPart{Text: "everything else", TookUs: rest.Microseconds()})
	}
	return r
}

func (p *phase) part() *pontoonpb.SlowPart {
	out := &pontoonpb.SlowPart{Text: p.text, TookUs: p.total.Microseconds(), Node: uint64(p.node)}
	if p.on != nil {
		out.RangeId = uint64(p.on.desc.ID)
	}
	return out
}

// keptKey returns a copy of the beginning of a key.
func keptKey(key []byte) []byte { return append([]byte(nil), key[:min(len(key), slowKeyKept)]...) }
