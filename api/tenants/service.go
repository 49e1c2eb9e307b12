// Package tenants creates, lists, deletes and forgets tenants. It keeps no state of its own, so any node can repeat or finish a
// command that another has begun.
package tenants

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/usage"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// Deps are the parts of the node that a Service uses. All calls are made on behalf of the client.
type Deps struct {
	tenancy.Node
	Retention setting.RetentionPolicy // by the node's flags
	Timeout   time.Duration           // of one call to the placement group
	KV        pb.KVServer
	Cluster   pb.ClusterServer
	Leases    pontoonpb.LeaseOwnersServer
	Passwords *auth.Passwords
	// Users is a linearizable read. It fails if the request has not passed the guard.
	Users func(context.Context) (*auth.Copy, error)
	// Change completes an auth command with its caller and request, and executes it.
	Change       func(ctx context.Context, c *pontoonpb.AuthCommand, req proto.Message) ([]byte, error)
	Load         func(context.Context) (_ usage.Table, missing []string, _ error)
	Ranges       *router.Client
	RangeRows    func(context.Context, *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error)
	ClusterError func(context.Context, error) error
}

// Service implements pontoonpb.TenantsServer.
type Service struct {
	pontoonpb.UnimplementedTenantsServer
	deps   Deps
	cached quotaCache
}

// New returns a Service.
func New(deps Deps) *Service {
	return &Service{deps: deps, cached: quotaCache{turn: make(chan struct{}, 1)}}
}

// ask makes a call to the placement group, with the timeout and the errors of a client's request.
func (s *Service) ask(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	if err := call(ctx); err != nil {
		return s.deps.ClusterError(ctx, err)
	}
	return nil
}

// Floors returns the node's copy of the tenants' floors.
func (s *Service) Floors() *tenancy.Floors { return s.deps.Floors }

// SyncFloors is Floors.Sync for a client's request.
func (s *Service) SyncFloors(ctx context.Context) error { return s.ask(ctx, s.deps.Floors.Sync) }

func (s *Service) revisions(ctx context.Context) (current, floor int64, err error) {
	err = s.ask(ctx, func(ctx context.Context) error {
		c, f, err := s.deps.Placement.Confirm(ctx)
		current, floor = int64(c), int64(f)
		return err
	})
	return current, floor, err
}

func (s *Service) settings(ctx context.Context) (all map[string][]byte, err error) {
	err = s.ask(ctx, func(ctx context.Context) (err error) {
		all, err = s.deps.Placement.CurrentSettings(ctx)
		return err
	})
	return all, err
}

func (s *Service) warnings(stored map[string][]byte) []string {
	if retention, _ := setting.ReadRetention(stored, s.deps.Retention); !retention.Off() {
		return nil
	}
	return []string{tenancy.NoAutoCompaction + ": " + problem.TenantsUncompacted.Remedy}
}

// TenantRaiseStart implements pontoonpb.TenantsServer.
func (s *Service) TenantRaiseStart(ctx context.Context, r *pontoonpb.TenantRaiseStartRequest) (*pontoonpb.TenantChangeResponse, error) {
	switch current, _, err := s.revisions(ctx); {
	case err != nil:
		return nil, err
	case r.Start > current:
		return nil, rpctypes.ErrGRPCFutureRev
	}
	_, err := s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "TenantRaiseStart"}, r)
	return &pontoonpb.TenantChangeResponse{}, err
}
