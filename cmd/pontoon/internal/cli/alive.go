package cli

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// WhileAlive is the option for a call whose work grows with the data, and which the server ends if it makes no progress.
// PatientConn applies its timeout not to that call, but to probes that show that the server still responds.
type WhileAlive struct{ grpc.EmptyCallOption }

func (c PatientConn) invokeWhileAlive(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	probing.Go(func() {
		for more := true; more; more = clock.Sleep(ctx, c.Timeout/4) {
			// This needs no quorum. Any other error is a response, or fails the call itself.
			if _, err := pb.NewClusterClient(c).MemberList(ctx, &pb.MemberListRequest{}); status.Code(err) == codes.DeadlineExceeded {
				cancel(err)
			}
		}
	})
	// etcd's client repeats a call that has timed out at the server, unless the call's own context has ended.
	giveUp := grpc.OnFinish(func(err error) {
		if status.Code(err) == codes.DeadlineExceeded {
			cancel(err)
		}
	})
	err := c.ClientConnInterface.Invoke(ctx, method, args, reply, append(opts, giveUp)...)
	if cause := context.Cause(ctx); err != nil && status.Code(cause) == codes.DeadlineExceeded {
		return cause
	}
	return err
}
