package tenants

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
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
