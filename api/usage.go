package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/usage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// attribute counts a call, or one message of a stream, for its user. req and resp may be nil.
func (in *interceptor) attribute(ctx context.Context, req, resp any, err error) {
	if !in.svc.guard.On() {
		return
	}
	var c usage.Counts
	switch r := req.(type) {
	case *pb.RangeRequest, *pb.LeaseTimeToLiveRequest:
		c.Reads = 1
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		c.Writes = 1
	case *pb.TxnRequest:
		if writes(r) {
			c.Writes = 1
		} else {
			c.Reads = 1
		}
	}
	_, chunk := resp.(*pb.RangeStreamResponse)
	switch {
	case status.Code(err) == codes.ResourceExhausted:
		c = usage.Counts{Rejected: 1}
	case c.Reads+c.Writes > 0 || chunk:
		c.Bytes = wireSize(req) + wireSize(resp)
	default:
		return
	}
	if user := in.svc.guard.User(ctx); user != "" {
		in.svc.pace.users.Add(user, c)
	}
}

func wireSize(message any) int {
	m, _ := message.(proto.Message)
	return proto.Size(m)
}
