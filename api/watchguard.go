package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// WatchGuard checks what a node's clients may watch. It is a function because the services are created after the watch
// hub, and so has to be looked up when a client arrives.
type WatchGuard func() *Services

// On implements watch.Guard.
func (services WatchGuard) On() bool { return services().guard.On() }

// Client implements watch.Guard.
func (services WatchGuard) Client(ctx context.Context) watch.Client {
	svc := services()
	return watcher{Watcher: svc.guard.Watcher(ctx), ctx: ctx, adoptions: svc.adoptions}
}

// Permit implements watch.Guard. It records refusals and audited reads itself, because the stream outlives them.
func (services WatchGuard) Permit(ctx context.Context, key, rangeEnd []byte) error {
	svc := services()
	err := svc.guard.PermitWatch(ctx, key, rangeEnd)
	if err == nil {
		err = svc.checkWatchOpen(ctx, key, rangeEnd)
	}
	if err == nil {
		err = svc.quotas.admitWatch(ctx, key)
	}
	asked := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: key, RangeEnd: rangeEnd},
	}}
	switch {
	case err != nil:
		svc.record(ctx, pb.Watch_Watch_FullMethodName, auditedClient{}, asked, nil, err)
	case svc.audit.WantsRead(asked) && !guard.IsNode(ctx):
		err = svc.recordStart(ctx, pb.Watch_Watch_FullMethodName, asked)
	}
	return err
}

type watcher struct {
	*guard.Watcher
	ctx       context.Context
	adoptions *gate.Gate
}

// Access implements watch.Client.
func (w watcher) Access() watch.Access {
	keys := w.Watcher.Access()
	return watchAccess{keys: keys, reads: w.adoptions.Reads(watchReader(w.ctx, keys))}
}

// watchAccess is what a client's roles permit, without the prefixes that adoptions hide from it.
type watchAccess struct {
	keys  guard.Watched
	reads gate.Reads
}

// Permit implements watch.Access.
func (a watchAccess) Permit(key, rangeEnd []byte) error {
	if err := a.keys.Permit(key, rangeEnd); err != nil {
		return err
	}
	return a.reads.Check(key, rangeEnd)
}
