package txn

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// historicFirstBytes is the size that a read at a past revision is first assumed to have.
var historicFirstBytes = threshold.New("txn.historicFirstBytes", 64<<10, 100)

// historic caches a transaction's reads at past revisions. They run before the locks are taken, because their results
// cannot change.
type historic struct {
	reads map[*pb.RangeRequest]historicRead
	bytes int64 // of the keys in reads
}

type historicRead struct {
	resp *pb.RangeResponse
	err  error // etcd's error, if the revision was compacted in the meantime
}

// read performs the plan's outstanding reads at revisions up to current, and charges them to memory. Pass its error
// to failedRead.
func (h *historic) read(
	ctx context.Context, net Net, memory *eval.Allowance, plan *eval.Plan, current ids.Revision,
) error {
	for _, r := range plan.Historic {
		if _, done := h.reads[r]; done || ids.Revision(r.Revision) > current || eval.RangeSpan(r).Empty() {
			continue
		}
		req := proto.CloneOf(r)
		req.Serializable = false
		resp, err := h.fetch(ctx, net, memory, req)
		if err != nil && !isRefusal(err) {
			return err
		}
		for _, kv := range resp.GetKvs() {
			h.bytes += int64(eval.KVSize(kv))
		}
		if err := memory.Reserve(h.bytes); err != nil {
			return err
		}
		if h.reads == nil {
			h.reads = map[*pb.RangeRequest]historicRead{}
		}
		h.reads[r] = historicRead{resp, err}
	}
	return nil
}

// fetch makes one read. It reserves the memory first, and starts over with more if the result is larger.
func (h *historic) fetch(
	ctx context.Context, net Net, memory *eval.Allowance, req *pb.RangeRequest,
) (*pb.RangeResponse, error) {
	if memory.Most() == 0 {
		return net.Range(ctx, req)
	}
	if err := eval.CheckRange(req); err != nil {
		return nil, err
	}
	room := memory.Most() - h.bytes
	most := int64(historicFirstBytes.Get())
	for read := net.ReadSome; ; read = net.ReadWithin {
		if err := memory.Reserve(h.bytes + most); err != nil {
			return nil, err
		}
		resp, seen, err := read(ctx, req, int(most))
		if resp != nil || err != nil {
			return resp, err
		}
		more := max(2*most, int64(seen))
		if most < room {
			more = min(more, room) // Reserve rejects anything larger
		}
		most = more
	}
}

// failedRead ends an attempt whose reads at past revisions have failed. A lack of memory is final: retrying
// would hold the memory, and hide the cause behind a timeout.
func failedRead(err error) attemptResult {
	return attemptResult{err: err, retry: status.Code(err) != codes.ResourceExhausted, pause: true}
}

// answer implements eval.Env.Historic.
func (h *historic) answer(r *pb.RangeRequest) (*pb.RangeResponse, error) {
	read, ok := h.reads[r]
	span := eval.RangeSpan(r)
	switch {
	case span.Empty():
		return &pb.RangeResponse{}, nil
	case !ok:
		return nil, &notObservedError{span, fmt.Sprintf("the state at revision %d", r.Revision)}
	}
	return read.resp, read.err
}
