// Package upgraded makes admin calls that the nodes of the previous release lack.
package upgraded

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrOldRelease says that no endpoint has a call.
var ErrOldRelease = status.Error(codes.Unimplemented, "pontoon: the node runs an earlier release: "+
	"add an upgraded node to --endpoints, or run the same command with the pontoon binary of the node's release")

const (
	// patience lets a client connect to its other endpoints.
	patience = time.Second
	interval = 20 * time.Millisecond
)

// Call repeats a call while it reaches nodes that lack it. etcd's client sends each call to the next of its endpoints.
func Call[R, T any](ctx context.Context, method func(context.Context, R, ...grpc.CallOption) (T, error), req R) (T, error) {
	for start := time.Now(); ; {
		resp, err := method(ctx, req)
		if status.Code(err) != codes.Unimplemented {
			return resp, err
		}
		if time.Since(start) > patience || !clock.Sleep(ctx, interval) {
			return resp, ErrOldRelease
		}
	}
}
