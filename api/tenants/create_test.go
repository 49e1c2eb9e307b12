package tenants

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// afterDeletion is a placement group that has deleted a tenant.
type afterDeletion struct {
	tenancy.Placement
	deleted *pontoonpb.AuthTenant
}

func (p afterDeletion) PutQuota(_ context.Context, t *pontoonpb.AuthTenant, _ string, _ []byte) error {
	if tenancy.Same(t, p.deleted) {
		return tenancy.ErrGone
	}
	return nil
}

// TestRepeatedCreateAfterDeletion: the tenant is deleted after a repeated create has read its record.
func TestRepeatedCreateAfterDeletion(t *testing.T) {
	blue := &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/"), Created: 5}
	s := New(Deps{
		Placement: afterDeletion{deleted: blue}, Timeout: time.Minute,
		ClusterError: func(_ context.Context, err error) error { return err },
	})
	q := quota.Quota{Prefix: "/blue/", Keys: 1}
	err := s.addLimits(t.Context(), &pontoonpb.TenantCreateRequest{Name: blue.Name, Prefix: blue.Prefix}, nil,
		map[string][]byte{q.Setting(): q.Value()}, map[string][]byte{}, &pontoonpb.TenantCreateResponse{Tenant: blue})
	if !errors.Is(err, tenancy.ErrGone) {
		t.Errorf("got %v, want %v", err, tenancy.ErrGone)
	}
}

// creation is a cluster in which one tenant is created.
type creation struct {
	tenancy.Placement
	pb.KVServer
	pb.ClusterServer
	pontoonpb.LeaseOwnersServer

	state     *auth.State
	upgrading bool
	keys      int64
	before    map[string]func() error // runs once, before the next command of a method; an error replaces the command
}

func (c *creation) Reserves(context.Context) error {
	if c.upgrading {
		return status.Error(codes.FailedPrecondition, "the upgrade is not finished")
	}
	return nil
}

func (c *creation) NewStart(context.Context) (int64, error) { return 10, nil }
func (c *creation) CurrentSettings(context.Context) (map[string][]byte, error) {
	return map[string][]byte{}, nil
}

func (c *creation) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Count: c.keys}, nil
}

func (c *creation) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{}, nil
}

func (c *creation) ListOwned(context.Context, *pontoonpb.ListOwnedRequest) (*pontoonpb.ListOwnedResponse, error) {
	return &pontoonpb.ListOwnedResponse{}, nil
}

func (c *creation) change(ctx context.Context, command *pontoonpb.AuthCommand, req proto.Message) (_ []byte, err error) {
	add, _ := req.(*pontoonpb.TenantAddCommand)
	if hook := c.before[command.Method]; hook != nil && !add.GetPreview() {
		delete(c.before, command.Method)
		if err := hook(); err != nil {
			return nil, err
		}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	command.Caller = &pontoonpb.AuthCaller{Internal: true}
	if command.Request, err = proto.Marshal(req); err != nil {
		return nil, err
	}
	result, _ := c.state.Apply(command)
	return nil, result.Err
}

// write adds a key, as a load does while the prefix is not reserved.
func (c *creation) write() error {
	if len(c.state.Reservations()) == 0 {
		c.keys++
	}
	return nil
}

// expire releases the reservation, as the placement leader does.
func (c *creation) expire() error {
	_, err := c.change(context.Background(), &pontoonpb.AuthCommand{Method: "TenantRelease"}, c.state.Reservations()[0])
	return err
}

// TestCreateDuringWrite: a tenant starts without keys or not at all, whenever a write lands, and leaves no reservation.
func TestCreateDuringWrite(t *testing.T) {
	const prefix = "/blue/"
	for name, tc := range map[string]struct {
		prepare func(c *creation, cancel func())
		want    error
	}{
		"no write":           {func(*creation, func()) {}, nil},
		"unfinished upgrade": {func(c *creation, _ func()) { c.upgrading = true }, nil},
		"before the fence":   {func(c *creation, _ func()) { c.before["TenantReserve"] = c.write }, notEmpty([]byte(prefix))},
		"after the count":    {func(c *creation, _ func()) { c.before["TenantAdd"] = c.write }, nil},
		"expiry":             {func(c *creation, _ func()) { c.before["TenantAdd"] = c.expire }, nil},
		"after an expiry": {func(c *creation, _ func()) {
			c.before["TenantAdd"] = func() error { return errors.Join(c.expire(), c.write()) }
		}, notEmpty([]byte(prefix))},
		"lost command": {func(c *creation, _ func()) {
			c.before["TenantAdd"] = func() error { return rpctypes.ErrGRPCTimeout }
		}, rpctypes.ErrGRPCTimeout},
		"client gone": {func(c *creation, cancel func()) {
			c.before["TenantAdd"] = func() error {
				cancel()
				return nil
			}
		}, context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			state, err := auth.FromEtcd(true, 1, []*authpb.User{{Name: []byte("root")}}, nil)
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			c := &creation{state: state, before: map[string]func() error{}}
			tc.prepare(c, cancel)
			s := New(Deps{
				Placement: c, Timeout: time.Minute, KV: c, Cluster: c, Leases: c, Change: c.change,
				Users:        func(context.Context) (*auth.Copy, error) { return (*auth.Copy)(nil).With(state.Since(0, false)), nil },
				ClusterError: func(_ context.Context, err error) error { return err },
			})

			_, err = s.TenantCreate(ctx, &pontoonpb.TenantCreateRequest{Name: "blue", Certificate: true})
			if !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
			created := state.Tenant([]byte(prefix)) != nil
			if created != (err == nil) || created && c.keys > 0 {
				t.Errorf("created: %v, with %d keys", created, c.keys)
			}
			if left := state.Reservations(); len(left) > 0 {
				t.Errorf("%v is left", left)
			}
		})
	}
}
