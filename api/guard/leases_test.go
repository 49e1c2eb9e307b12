package guard

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// absentLeases finds no lease.
type absentLeases struct {
	heldLeases
	hidden bool
}

func (absentLeases) Incarnation() uint64 { return 0 }
func (a absentLeases) Hidden() bool      { return a.hidden }

func (a absentLeases) Permitted(context.Context, int64, func(ids.Span) error) (reach any, refusal, err error) {
	return a, nil, nil
}

func TestOnlyHiddenLeaseRefreshes(t *testing.T) {
	for hidden, want := range map[bool]int64{false: 0, true: 1} {
		w := newWorld(t)
		w.g.cfg.Leases = absentLeases{hidden: hidden}
		err := w.ask(w.g, w.as("writer"), pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("a"), Lease: 7})
		if got := w.store.Confirmed.Load(); err != nil || got != want {
			t.Errorf("hidden %v: %d exchanges, want %d: %v", hidden, got, want, err)
		}
	}
}

func TestLeaseCallsAwaitNamespace(t *testing.T) {
	for method, req := range map[string]any{
		pb.Lease_LeaseGrant_FullMethodName:      &pb.LeaseGrantRequest{},
		pb.Lease_LeaseTimeToLive_FullMethodName: &pb.LeaseTimeToLiveRequest{},
		pb.Lease_LeaseLeases_FullMethodName:     &pb.LeaseLeasesRequest{},
		pb.Lease_LeaseKeepAlive_FullMethodName:  &pb.LeaseKeepAliveRequest{},
	} {
		w := newWorld(t)
		w.Must("NamespaceSet", &pontoonpb.NamespaceSetRequest{User: "both", Prefix: []byte("a")})
		ctx := namespace.Prefix("a").Bind(w.as("both"), req)
		before := w.ask(w.g, ctx, method, req)
		w.Must("NamespaceSet", &pontoonpb.NamespaceSetRequest{User: "both", Prefix: []byte("b")})
		if after := w.ask(w.g, ctx, method, req); before != nil || after == nil {
			t.Errorf("%s: got %v before the change, and %v after it", method, before, after)
		}
	}
}
