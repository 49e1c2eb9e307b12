package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// WatchGuard checks what a router's clients may watch. It is a function because the router is created after the watch
// hub, and so has to be looked up when a client arrives.
type WatchGuard func() *Router

// On implements watch.Guard.
func (router WatchGuard) On() bool { return router().guard.On() }

// Client implements watch.Guard.
func (router WatchGuard) Client(ctx context.Context) watch.Client {
	return watcher{router().guard.Watcher(ctx)}
}

// Permit implements watch.Guard. It records refusals itself, because the stream goes on after one.
func (router WatchGuard) Permit(ctx context.Context, key, rangeEnd []byte) error {
	rt := router()
	err := rt.guard.PermitWatch(ctx, key, rangeEnd)
	if err == nil {
		err = rt.quotas.admitWatch(ctx, key)
	}
	if err != nil {
		asked := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
			CreateRequest: &pb.WatchCreateRequest{Key: key, RangeEnd: rangeEnd},
		}}
		rt.record(ctx, pb.Watch_Watch_FullMethodName, "", asked, nil, err)
	}
	return err
}

type watcher struct{ *guard.Watcher }

// Access implements watch.Client.
func (w watcher) Access() watch.Access { return w.Watcher.Access() }
