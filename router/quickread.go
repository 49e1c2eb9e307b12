package router

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router/grpcserver"
	"github.com/pontoon-kv/pontoon/router/internal/sendbuf"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// quickReads begins calls of Range. Only linearizable reads of one key are quick.
type quickReads struct{ *quickMethod }

// quickRead is a read that waits for its range's leader.
type quickRead struct {
	quickCall
	get rangeclient.Get
}

// begin implements grpcserver.Quick.
func (q quickReads) begin(call grpcserver.Waiting, req proto.Message) bool {
	r, rt := req.(*pb.RangeRequest), q.in.rt
	if len(r.RangeEnd) > 0 || r.Serializable || eval.CheckRange(r) != nil {
		return false
	}
	g := &quickRead{}
	if !q.prepare(&g.quickCall, call, req) {
		return false
	}
	var ok bool
	if g.admission, ok = rt.admitNow(budget.Reads, 0, readBytes); !ok {
		return false
	}
	g.get.Run, g.get.Done = call.Run, g.done
	if !g.get.Begin(g.ctx, rt.client, r) {
		g.admission.done()
		return false
	}
	call.Notify(g)
	return true
}

func (g *quickRead) done(resp *pb.RangeResponse) {
	if !g.wins() {
		return
	}
	rt := g.in.rt
	large := resp != nil && sendbuf.SizeOf(resp) >= sendbuf.CountedBytes
	if large {
		rt.sizes.noteSmall(resp)
	}
	if resp == nil || large && !rt.hasRoom(resp) {
		g.call.Run(g.ordinary)
		return
	}
	rt.fill(resp.Header)
	g.succeed(resp, &rt.pace.reads)
}

// hasRoom reports whether there is memory for a response until it is sent.
func (rt *Router) hasRoom(resp *pb.RangeResponse) bool {
	g, ok := rt.memory.TakeNow(budget.Reads, int64(proto.Size(resp)))
	g.Done()
	return ok
}

// Ended implements grpcserver.Ender: the client has given up, or its time is over.
func (g *quickRead) Ended() {
	if g.wins() {
		g.call.Run(g.ordinary) // it ends at once, with the right error
	}
}

// ordinary has the service serve the request.
func (g *quickRead) ordinary() {
	kv := g.in.rt.KV()
	g.again(&g.in.rt.pace.reads, func(ctx context.Context, req any) (any, error) {
		return kv.Range(g.get.Resume(ctx), req.(*pb.RangeRequest))
	})
}
