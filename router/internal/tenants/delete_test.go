package tenants

import (
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestQuotaOfFormerMember: a successor's user gets the tenant's name, so that name's quota goes unless a user still has it.
func TestQuotaOfFormerMember(t *testing.T) {
	blue := &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/")}
	q := quota.Quota{User: "blue", Limits: quota.Limits{Leases: 1}}
	for user, want := range map[string]bool{"other": true, "blue": false} {
		c := (*auth.Copy)(nil).With(&pontoonpb.AuthDelta{Users: []*pontoonpb.AuthUser{{Name: user}}, Tenants: []*pontoonpb.AuthTenant{blue}})
		if _, removed := removalsOf(c, blue, map[string][]byte{q.Setting(): q.Value()})[q.Setting()]; removed != want {
			t.Errorf("with the user %s, the quota is removed: %t", user, removed)
		}
	}
}
