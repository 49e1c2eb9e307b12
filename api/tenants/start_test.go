package tenants

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// atRevision is a placement group that only hands out one start.
type atRevision struct {
	tenancy.Placement
	revision int64
}

func (p atRevision) NewStart(context.Context) (int64, error) { return p.revision, nil }

// withKeys answers every read with the same keys.
type withKeys struct {
	pb.KVServer
	keys []*mvccpb.KeyValue
}

func (kv withKeys) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Kvs: kv.keys, Count: int64(len(kv.keys))}, nil
}

// TestOnlyUserReturns: until the upgrade from 0.8.0 is finished, a tenant whose only user is added again keeps its history
// from its oldest key on. Without keys it may have another customer, who must see none of it.
func TestOnlyUserReturns(t *testing.T) {
	const created, oldestKey, now = 10, 20, 90
	for want, keys := range map[int64][]*mvccpb.KeyValue{oldestKey: {{CreateRevision: 30}, {CreateRevision: oldestKey}}, now: nil} {
		state, prefix := auth.NewState(), []byte("/acme/")
		change := func(_ context.Context, c *pontoonpb.AuthCommand, req proto.Message) (_ []byte, err error) {
			c.Caller, c.TokenKey = &pontoonpb.AuthCaller{Internal: true}, auth.NewTokenKey()
			if c.Request, err = proto.Marshal(req); err != nil {
				return nil, err
			}
			result, _ := state.ApplyAs(auth.Release08, c)
			return nil, result.Err
		}
		must := func(method string, req proto.Message) {
			start := &pontoonpb.TenantStart{Prefix: prefix, Revision: created, Empty: true, AuthVersion: state.Version()}
			if _, err := change(t.Context(), &pontoonpb.AuthCommand{Method: method, Start: start}, req); err != nil {
				t.Fatalf("%s: %v", method, err)
			}
		}
		noPassword := &authpb.UserAddOptions{NoPassword: true}
		must("UserAdd", &pb.AuthUserAddRequest{Name: "root", Options: noPassword})
		must("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		must("AuthEnable", &pb.AuthEnableRequest{})
		must("TenantAdd", &pontoonpb.TenantAddCommand{Name: "acme", Prefix: prefix})
		must("UserDelete", &pb.AuthUserDeleteRequest{Name: "acme"})

		s := New(Deps{
			Placement: atRevision{revision: now}, Timeout: time.Minute, KV: withKeys{keys: keys}, Change: change,
			Users: func(context.Context) (*auth.Copy, error) { return (*auth.Copy)(nil).With(state.Since(0, false)), nil },
		})
		err := s.AddUser(t.Context(), &pb.AuthUserAddRequest{Name: "acme", Options: noPassword})
		if got := state.Tenant(prefix).GetStart(); err != nil || got != want {
			t.Errorf("with %d keys: got the start %d and %v, want %d", len(keys), got, err, want)
		}
	}
}
