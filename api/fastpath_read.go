package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// fastPathReads is the fast path of Range. Only linearizable single-key reads are eligible. Without it, gets by 1,000 callers
// on three nodes take 28% more CPU.
type fastPathReads struct{ *fastPathMethod }

// fastPathRead is a read that waits for its range's leader.
type fastPathRead struct {
	fastPathCall
	get router.Get
}

// begin implements grpcserver.Quick.
func (f fastPathReads) begin(call grpcserver.Waiting, req proto.Message) bool {
	r := req.(*pb.RangeRequest)
	eligible := len(r.RangeEnd) == 0 && !r.Serializable
	if !eligible || eval.CheckRange(r) != nil {
		return false
	}
	rd := &fastPathRead{}
	if !f.prepare(&rd.fastPathCall, call, req) {
		return false
	}
	svc := f.in.svc
	if !svc.adoptions.AdmitNow(rd.req) || !svc.quotas.admitNow(rd.ctx, rd.req) {
		return false
	}
	var hasTurn bool
	rd.turn, hasTurn = svc.gate.TryAdmit(call, readCost(r), rd.lane)
	if !hasTurn {
		rd.queue(readCost(r), len(r.Key), rd.lane(), func() {
			if !rd.start() {
				rd.call.Run(rd.slowPath)
			}
		})
		return true
	}
	if rd.start() {
		return true
	}
	if svc.quotas.concern(r) { // the service would count it again
		rd.call.Run(rd.slowPath)
		return true
	}
	rd.turn.Cancel()
	return false
}

func (rd *fastPathRead) lane() inflight.Lane {
	return readLane(rd.in.svc.client, rd.req.(*pb.RangeRequest), 0)
}

// start starts a read whose turn has come. It returns false if the read must take the slow path.
func (rd *fastPathRead) start() (ok bool) {
	svc := rd.in.svc
	call := rd.call
	rd.memory, ok = svc.memory.TakeNow(budget.Reads, readBytes)
	if !ok {
		return false
	}
	rd.get.Run = call.Run
	rd.get.Done = rd.done
	if !rd.get.Begin(rd.ctx, svc.client, rd.req.(*pb.RangeRequest)) {
		rd.memory.Done()
		return false
	}
	call.Notify(rd)
	return true
}

func (rd *fastPathRead) done(resp *pb.RangeResponse) {
	if !rd.tryFinish() {
		return
	}
	svc := rd.in.svc
	large := resp != nil && sendbuf.SizeOf(resp) >= sendbuf.CountedBytes
	if large {
		svc.sizes.noteSmall(resp)
	}
	lacksMemory := large && !svc.hasRoom(resp)
	if resp == nil || lacksMemory || !svc.adoptions.AdmitNow(rd.req) {
		rd.call.Run(rd.slowPath)
		return
	}
	svc.fill(resp.Header)
	rd.succeed(resp, &svc.pace.reads)
}

// hasRoom reports whether there is memory for a response until it is sent.
func (svc *Services) hasRoom(resp *pb.RangeResponse) bool {
	g, ok := svc.memory.TakeNow(budget.Responses, int64(proto.Size(resp)))
	g.Done()
	return ok
}

// Ended implements grpcserver.Ender: the call was canceled, or its deadline has passed.
func (rd *fastPathRead) Ended() {
	if rd.tryFinish() {
		rd.call.Run(rd.slowPath) // fails immediately, with the right error
	}
}

// slowPath serves the request as the KV service does.
func (rd *fastPathRead) slowPath() {
	rd.retry(&rd.in.svc.pace.reads, func(ctx context.Context, req any) (any, error) {
		return rd.in.svc.readInTurn(rd.get.Resume(ctx), req.(*pb.RangeRequest), &rd.turn)
	})
}
