package rangegroup

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// A replica usually samples one of samplePeriod requests, and keeps enough samples to halve its load.
	samplePeriod = 32
	samplesUsual = 64
	// samplesDense make the costs of cost.PiecesMax pieces equal to within about a tenth.
	samplesDense = 2048
	// sampleKeyMax truncates keys, to bound the memory of samples.
	sampleKeyMax = 1024
)

// sample is the smallest span that has all keys of a request, and its work.
type sample struct {
	span ids.Span
	work int
}

// samples describe a replica's recent requests.
type samples struct {
	densePeriod atomic.Int64 // 0: the usual sampling

	mu     sync.Mutex
	recent []sample // guarded by mu: the oldest first
}

// due reports whether to sample the n-th request. The hash avoids aliasing with clients that cycle through keys.
func (s *samples) due(n int64) bool {
	period := uint64(s.densePeriod.Load())
	if period == 0 {
		period = samplePeriod
	}
	return (uint64(n)*0x9E3779B97F4A7C15>>32)*period < 1<<32
}

func (s *samples) add(span ids.Span, work int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var buf ids.Span
	if n := len(s.recent); n >= samplesDense || n >= samplesUsual && s.densePeriod.Load() == 0 {
		buf, s.recent = s.recent[0].span, s.recent[1:]
	}
	buf.Start = append(buf.Start[:0], span.Start[:min(len(span.Start), sampleKeyMax)]...)
	buf.End = append(buf.End[:0], span.End[:min(len(span.End), sampleKeyMax)]...)
	if bytes.Compare(buf.End, buf.Start) <= 0 {
		buf.End = append(append(buf.End[:0], buf.Start...), 0)
	}
	s.recent = append(s.recent, sample{buf, work})
}

// within returns copies of the samples that start in a span. Others predate a split.
func (s *samples) within(span ids.Span) (out []sample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range s.recent {
		if span.Contains(x.span.Start) {
			out = append(out, sample{ids.Span{Start: slices.Clone(x.span.Start), End: slices.Clone(x.span.End)}, x.work})
		}
	}
	return out
}

// LoadSampler finds the keys that divide the load of a range.
type LoadSampler struct {
	samples *samples
	span    ids.Span
}

// LoadSampler returns the sampler of a local replica. Without a replica, it has no samples.
func (h *Host) LoadSampler(id ids.RangeID) LoadSampler {
	if r := h.replicas.Get(id); r != nil {
		return LoadSampler{&r.samples, r.shared.Load().desc.Span}
	}
	return LoadSampler{samples: &samples{}}
}

// Restart discards the samples, and prepares for a call of Divide after about so many requests. With 0, it returns to
// the usual sampling.
func (l LoadSampler) Restart(requests int64) {
	l.samples.mu.Lock()
	defer l.samples.mu.Unlock()
	l.samples.recent = nil
	l.samples.densePeriod.Store((requests + samplesDense - 1) / samplesDense)
}

// countWrite adds the n-th write to the replica's work, and samples it if that is due.
func countWrite(r *Replica, n int64, p *pipeline.Proposal) {
	work := cost.Request + p.Size
	switch op := p.Op.(type) {
	case *pb.TxnRequest:
		work += cost.Operation * max(len(op.Compare)+len(op.Success)-1, 0)
	case *pontoonpb.PrepareRequest:
		work += cost.Operation * len(op.Locks)
	}
	r.load.work.Add(int64(work))
	if r.samples.due(n) {
		if span, ok := hullOf(p.Op); ok {
			r.samples.add(span, work)
		}
	}
}

// countRead is countWrite for a read. It samples the whole span even of one page, whose count needs every range in it.
func countRead(r *Replica, n int64, span ids.Span, part *eval.Part) {
	work := cost.Request
	for _, kv := range part.KVs {
		work += cost.ListedKey + len(kv.Value)
	}
	r.load.work.Add(int64(work))
	if r.samples.due(n) {
		r.samples.add(span, work)
	}
}

// hullOf returns the smallest span that has all keys of a write. For a single key, End may be nil.
func hullOf(op proto.Message) (_ ids.Span, ok bool) {
	lease := func(id int64) (ids.Span, bool) { return ids.Span{Start: ids.LeaseKey(id)}, true }
	var spans eval.Spans
	switch op := op.(type) {
	case *pb.PutRequest:
		return ids.Span{Start: ids.UserKey(op.Key)}, true
	case *pb.DeleteRangeRequest:
		return eval.DeleteSpan(op), true
	case *pb.TxnRequest:
		spans = eval.TxnSpans(op)
	case *pontoonpb.PrepareRequest:
		for _, l := range op.Locks {
			spans.Writes = append(spans.Writes, wire.SpanFromProto(l.Span))
		}
	case *pontoonpb.GrantLeaseRequest:
		return lease(op.Id)
	case *pontoonpb.RegisterSpanRequest:
		return lease(op.Id)
	case *pontoonpb.MarkLeaseRequest:
		return lease(op.Id)
	case *pontoonpb.LookupLeaseRequest:
		return lease(op.Id)
	case *pontoonpb.RenewLeasesRequest:
		if len(op.Ids) > 0 {
			return lease(op.Ids[0])
		}
	case *pontoonpb.LeaseBatchRequest:
		if len(op.Grants) > 0 {
			return lease(op.Grants[0].Id)
		} else if len(op.Registrations) > 0 {
			return lease(op.Registrations[0].Id)
		}
	}
	return spans.Hull()
}
