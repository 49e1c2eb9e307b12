package gate

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// RecordBytesMax is how far a transaction of the adopter may exceed --max-request-bytes, because it carries its
	// record beside a value that can have the maximum size.
	RecordBytesMax = 256 << 10
	// seriesTime ends a series well within a client's timeout.
	seriesTime = time.Second
	// stepInterval is a head start that usually keeps steps in order. Correctness does not depend on it.
	stepInterval = 500 * time.Microsecond
	seriesKey    = StatePrefix + "series"
)

// Series returns an operation that asks for each step of puts to be committed at its own revision, in order, without a round
// trip for each. It must be the last operation of an adopter's transaction.
//
// It is a branch that is never taken. So its writes are validated, authorized and audited with that transaction, and
// 0.4.0 skips them.
func Series(steps [][]*pb.RequestOp) *pb.RequestOp {
	series := &pb.TxnRequest{Compare: []*pb.Compare{Modified(seriesKey, pb.Compare_LESS, 0)}}
	for _, ops := range steps {
		series.Success = append(series.Success, TxnOp(&pb.TxnRequest{Success: ops}))
	}
	return TxnOp(series)
}

// StepsDone returns the responses of the steps that are known to be committed, which are the first ones.
func StepsDone(resp *pb.TxnResponse) []*pb.ResponseOp {
	return resp.Responses[len(resp.Responses)-1].GetResponseTxn().GetResponses()
}

// inSeries marks the context of a step, which the gate has admitted as a part of its transaction.
type inSeries struct{}

type commitFunc = func(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error)

// Commit commits an adopter's transaction, and then steps of its series. They have the transaction's guards, so the
// next write of the record, or a takeover, ends the series. Each also requires the first put of the one before.
func Commit(ctx context.Context, txn *pb.TxnRequest, commit commitFunc) (*pb.TxnResponse, error) {
	last, began := len(txn.Success)-1, time.Now()
	series := txn.Success[last].GetRequestTxn()
	resp, err := commit(ctx, txn)
	if err != nil || !resp.Succeeded || len(series.GetCompare()) != 1 || string(series.Compare[0].Key) != seriesKey {
		return resp, err
	}
	record := string(txn.Success[0].GetRequestPut().Key)
	guards := slices.DeleteFunc(slices.Clone(txn.Compare), func(c *pb.Compare) bool { return string(c.Key) == record })
	guards = append(guards, Modified(record, pb.Compare_EQUAL, resp.Header.Revision))
	steps, compares := make([]*pb.TxnRequest, len(series.Success)), guards
	for i, op := range series.Success {
		ops := op.GetRequestTxn().GetSuccess()
		if len(ops) == 0 || ops[0].GetRequestPut() == nil {
			return resp, nil
		}
		steps[i] = &pb.TxnRequest{Compare: compares, Success: ops}
		compares = append(slices.Clip(guards), Modified(string(ops[0].GetRequestPut().Key), pb.Compare_GREATER, resp.Header.Revision))
	}
	done := &pb.TxnResponse{}
	resp.Responses[last] = txnResponse(done)
	ctx = context.WithValue(ctx, inSeries{}, true)
	// After an error, the adopter sends that step again as a transaction, and then gets the error.
	for width := len(steps); len(steps) > 0 && width > 0 && err == nil && time.Since(began) < seriesTime; {
		var committed []*pb.ResponseOp
		committed, err = pipeline(ctx, steps[:min(width, len(steps))], commit)
		done.Responses, steps, width = append(done.Responses, committed...), steps[len(committed):], 2*len(committed)
	}
	return resp, nil
}

// pipeline starts steps shortly after each other, so that they share fsyncs and round trips between replicas. One that
// overtakes its predecessor fails its comparison, and so do all later ones. It returns the responses up to there.
func pipeline(ctx context.Context, steps []*pb.TxnRequest, commit commitFunc) (committed []*pb.ResponseOp, _ error) {
	responses, errs := make([]*pb.TxnResponse, len(steps)), make([]error, len(steps))
	var wg sync.WaitGroup
	for i, step := range steps {
		ended := make(chan struct{})
		wg.Go(func() {
			defer close(ended)
			errs[i] = tasks.Protect(func() (err error) { responses[i], err = commit(ctx, step); return err })
		})
		select {
		case <-ended:
		case <-time.After(stepInterval):
		}
	}
	wg.Wait()
	for i := 0; i < len(steps) && responses[i].GetSucceeded(); i++ {
		committed = append(committed, txnResponse(responses[i]))
	}
	return committed, cmp.Or(errs...)
}

// Modified compares the mod revision of a key.
func Modified(key string, result pb.Compare_CompareResult, revision int64) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD, Result: result, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}
}

// TxnOp nests a transaction.
func TxnOp(txn *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}
}

func txnResponse(resp *pb.TxnResponse) *pb.ResponseOp {
	return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: resp}}
}
