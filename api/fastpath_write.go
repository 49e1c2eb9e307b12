package api

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// fastPathWrites is the fast path of Put or Txn. Without it, puts by 1,000 callers on three nodes take 22% more CPU.
type fastPathWrites struct {
	*fastPathMethod
	mutation mutationFunc
}

// mutationFunc validates a write request, and converts it.
type mutationFunc func(ctx context.Context, req proto.Message, l eval.Limits) (m router.Mutation, size int, err error)

func putMutation(_ context.Context, req proto.Message, l eval.Limits) (m router.Mutation, size int, err error) {
	r := req.(*pb.PutRequest)
	if err = eval.CheckPut(r, l); err != nil {
		return m, 0, err
	}
	return router.PutMutation(r), len(r.Key) + len(r.Value), nil
}

func txnMutation(ctx context.Context, req proto.Message, l eval.Limits) (m router.Mutation, size int, err error) {
	r := req.(*pb.TxnRequest)
	if err = checkTxn(ctx, r, l); err != nil {
		return m, 0, err
	}
	return router.TxnMutation(r), proto.Size(r), nil
}

// fastPathWrite is a write whose first attempt is in flight.
type fastPathWrite struct {
	fastPathCall
	convert  mutationFunc
	pending  pendingWrite
	mutation router.Mutation
	first    router.First
	timer    *time.Timer
}

// begin implements grpcserver.Quick.
func (f fastPathWrites) begin(call grpcserver.Waiting, req proto.Message) bool {
	w := &fastPathWrite{convert: f.mutation}
	admitted, needsTurn := f.admit(w, call, req)
	if admitted {
		w.send()
	} else if needsTurn {
		w.queue(w.pending.cost(), w.pending.size, w.pending.lane(), w.resume)
	} else {
		w.leaveAudit()
	}
	return admitted || needsTurn
}

// resume continues a write whose turn has come, on the fast path if it still can. Otherwise the write gives up its turn:
// it may have to wait for a quota, or belong to another lane by now.
func (w *fastPathWrite) resume() {
	w.pending.turn, w.pending.hasTurn, w.turn = w.turn, true, inflight.Ticket{}
	if !w.route() {
		w.pending.turn.Cancel()
	} else if admitted, _ := w.pending.try(); admitted {
		w.send()
		return
	}
	w.call.Run(func() { w.slowPath(nil) })
}

func (w *fastPathWrite) send() {
	w.turn, w.memory = w.pending.turn, w.pending.memory // from now on, the call releases them
	defer w.recoverPanic()
	w.timer = time.AfterFunc(w.in.svc.timeout, w.expired)
	w.first.Send(w.ctx, w.done)
	w.call.Notify(w)
}

// admit validates and routes a write, and returns the results of pendingWrite.try. If both are false, the write must take
// the slow path.
func (f fastPathWrites) admit(w *fastPathWrite, call grpcserver.Waiting, req proto.Message) (admitted, needsTurn bool) {
	defer func() { _ = recover() }() // the slow path hits the same panic, and reports it
	svc := f.in.svc
	if gate.FromAdopter(req) || !f.prepare(&w.fastPathCall, call, req) || !w.enterAudit() {
		return false, false
	}
	w.pending = pendingWrite{svc: svc, ctx: w.ctx, m: &w.mutation}
	var err error
	if w.mutation, w.pending.size, err = f.mutation(w.ctx, w.req, svc.cfg.Limits); err != nil || !w.route() {
		return false, false
	}
	w.mutation.Txner = svc.txner
	return w.pending.try()
}

// route finds the leader.
func (w *fastPathWrite) route() bool { return w.in.svc.client.Prepare(&w.mutation, &w.first) }

// done receives the leader's response. It runs on a Raft worker or on the reader of a peer connection, so it must not
// block.
func (w *fastPathWrite) done(resp proto.Message, err error) {
	if !w.tryFinish() {
		return
	}
	w.timer.Stop()
	switch {
	case err != nil:
		w.call.Run(func() { w.failed(err) })
	case sendbuf.SizeOf(resp) >= sendbuf.CountedBytes || w.first.Slow():
		w.call.Run(func() {
			w.first.Finish(w.ctx, nil)
			w.written(resp)
		})
	default:
		w.written(resp)
	}
}

func (w *fastPathWrite) written(resp proto.Message) {
	svc := w.in.svc
	w.first.Succeeded(resp)
	if err := svc.adoptions.Acknowledge(w.mutation.Op); err != nil {
		w.call.Run(func() { w.end(nil, err) })
		return
	}
	sampleWrite(&svc.pace.sampled, &w.mutation)
	svc.fill(headerOf(resp))
	w.succeed(resp, &svc.pace.writes)
}

// Ended implements grpcserver.Ender: the call was canceled, or its deadline has passed.
func (w *fastPathWrite) Ended() {
	w.timer.Stop()
	w.expired()
}

// expired stops waiting for the leader. A late response is ignored.
func (w *fastPathWrite) expired() {
	if w.tryFinish() {
		w.call.Run(func() { w.failed(context.DeadlineExceeded) })
	}
}

// failed handles the error of the first attempt. The write is retried only if that attempt had no effect.
func (w *fastPathWrite) failed(err error) {
	canRetry, final := w.first.Failed(w.ctx, err)
	if !canRetry {
		w.first.Finish(w.ctx, final)
		w.end(nil, final)
		return
	}
	w.slowPath(&w.first)
}

// slowPath serves the write as the KV service does. first is its failed attempt, or nil.
func (w *fastPathWrite) slowPath(first *router.First) {
	w.retry(&w.in.svc.pace.writes, func(ctx context.Context, req any) (any, error) {
		if req != any(w.req) { // translated again, so w.mutation has the wrong keys
			w.turn.Cancel()
			m, size, err := w.convert(ctx, req.(proto.Message), w.in.svc.cfg.Limits)
			if err != nil {
				return nil, err
			}
			return w.in.svc.write(ctx, &m, size)
		}
		m := w.mutation
		m.First, first = first, nil
		return w.in.svc.write(ctx, &m, w.pending.size)
	})
}
