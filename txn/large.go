package txn

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A range returns a transaction's keys in its Prepare response only if they are small. Otherwise it just locks them.
// Once all participants are prepared, the keys cannot change, so the coordinator reads them like any linearizable
// reader: in pages, with limits and filters, and off the ranges' workers. If the locks are lost meanwhile, the anchor
// has aborted the attempt, and neither Commit nor Finish accepts what was read.

const (
	// observeBytes is how much data the participants of one attempt may return in total. The share of each is clamped
	// to between observeBytesMin and observeBytesMax.
	observeBytes    = 4 << 20
	observeBytesMin = 8 << 10
	observeBytesMax = 1 << 20
)

// canView reports whether the coordinator can read the transaction's keys itself. Batches and revocations have
// no request to evaluate on them.
func (t *transaction) canView() bool { return t.op != nil }

// askToObserve adds to a Prepare the spans whose keys the range should return.
func (a *attempt) askToObserve(req *pontoonpb.PrepareRequest, p *part) {
	if a.t.canView() || a.t.batch != nil && a.t.batch.readsSpan {
		req.ObserveBytes = uint32(min(max(observeBytes/len(a.parts), observeBytesMin), observeBytesMax))
	}
	for _, o := range p.observe {
		req.Observe = append(req.Observe, &pontoonpb.Observe{Span: wire.SpanToProto(o.span), Want: o.want})
	}
}

// unobserved reports whether a prepared part has locked its keys without returning them.
func (p *part) unobserved() bool { return len(p.reply.Observations) == 0 && len(p.observe) > 0 }

// unreadError means that the locked keys could not be read. Another attempt may succeed.
type unreadError struct{ cause error }

func (e *unreadError) Error() string { return "failed to read the locked keys: " + e.cause.Error() }
func (e *unreadError) Unwrap() error { return e.cause }

// effectsInView is like effects, but reads the locked keys through Config.View.
func (a *attempt) effectsInView(prepare context.Context, current ids.Revision) (r eval.Result, _ error) {
	var spans []ids.Span
	switch op := a.t.op.(type) {
	case *pb.TxnRequest:
		// Unlike the plan, these name each single key, so that the view can fetch them all at once.
		touched := eval.TxnSpans(op)
		spans = slices.Concat(touched.Reads, touched.Writes)
	default:
		spans = a.t.plan.Writes
	}
	err := a.s.cfg.View(prepare, a.t.op, spans, func(p eval.Pager) (err error) {
		r, err = a.effectsOn(eval.NewPaged(p), current)
		return err
	})
	if err != nil && !isRefusal(err) && status.Code(err) != codes.ResourceExhausted {
		err = &unreadError{err}
	}
	return r, err
}
