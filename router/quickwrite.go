package router

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router/grpcserver"
	"github.com/pontoon-kv/pontoon/router/internal/sendbuf"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// quickWrites begins the calls of a method that writes.
type quickWrites struct {
	*quickMethod
	mutation func(req proto.Message, l eval.Limits) (m rangeclient.Mutation, size int, err error)
}

func putMutation(req proto.Message, l eval.Limits) (m rangeclient.Mutation, size int, err error) {
	r := req.(*pb.PutRequest)
	if err = eval.CheckPut(r, l); err != nil {
		return m, 0, err
	}
	return rangeclient.PutMutation(r), len(r.Key) + len(r.Value), nil
}

func txnMutation(req proto.Message, l eval.Limits) (m rangeclient.Mutation, size int, err error) {
	r := req.(*pb.TxnRequest)
	if err = eval.CheckTxn(r, l); err != nil {
		return m, 0, err
	}
	return rangeclient.TxnMutation(r), proto.Size(r), nil
}

// quickWrite is a write that waits for its first answer.
type quickWrite struct {
	quickCall
	size     int
	mutation rangeclient.Mutation
	first    rangeclient.First
	timer    *time.Timer
}

// begin implements grpcserver.Quick.
func (q quickWrites) begin(call grpcserver.Waiting, req proto.Message) bool {
	w := &quickWrite{}
	if !q.prepare(w, call, req) {
		return false
	}
	w.send()
	return true
}

func (w *quickWrite) send() {
	defer w.catch()
	w.timer = time.AfterFunc(w.in.rt.timeout, w.expired)
	w.first.Send(w.ctx, w.done)
	w.call.Notify(w)
}

// prepare does all that comes before the write is sent. It returns false if the service has to do it.
func (q quickWrites) prepare(w *quickWrite, call grpcserver.Waiting, req proto.Message) (ok bool) {
	defer func() {
		if recover() != nil {
			ok = false // the interceptor catches the same panic
		}
	}()
	rt := q.in.rt
	if len(rt.cluster.Alarms()) > 0 {
		return false
	}
	if !q.quickMethod.prepare(&w.quickCall, call, req) {
		return false
	}
	var err error
	if w.mutation, w.size, err = q.mutation(req, rt.cfg.Limits); err != nil {
		return false
	}
	w.mutation.Txner = rt.txner
	if !rt.client.Prepare(&w.mutation, &w.first) {
		return false
	}
	w.admission, ok = rt.admitNow(budget.Writes, int64(w.size), requestBytes+writeCopies*int64(w.size))
	if ok && !rt.quotas.admitWriteNow(w.ctx, req) { // last, because it counts the write
		w.admission.done()
		return false
	}
	return ok
}

// done gets the answer. It runs on a worker of Raft, or on a reader of another node's answers.
func (w *quickWrite) done(resp proto.Message, err error) {
	if !w.wins() {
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

func (w *quickWrite) written(resp proto.Message) {
	rt := w.in.rt
	w.first.Succeeded(resp)
	rt.fill(headerOf(resp))
	w.succeed(resp, &rt.pace.writes)
}

// Ended implements grpcserver.Ender: the client has given up, or its time is over.
func (w *quickWrite) Ended() {
	w.timer.Stop()
	w.expired()
}

// expired ends the wait for the leader. Its late answer changes nothing.
func (w *quickWrite) expired() {
	if w.wins() {
		w.call.Run(func() { w.failed(context.DeadlineExceeded) })
	}
}

// failed goes on after a first attempt that has failed. The attempt is repeated only if it had no effect.
func (w *quickWrite) failed(err error) {
	again, final := w.first.Failed(w.ctx, err)
	if !again {
		w.first.Finish(w.ctx, final)
		w.end(nil, final)
		return
	}
	first := &w.first
	w.again(&w.in.rt.pace.writes, func(ctx context.Context, _ any) (any, error) {
		m := w.mutation
		m.First, first = first, nil
		return w.in.rt.write(ctx, &m, w.size)
	})
}
