package tenants

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// TestQuotaOfFormerMember: a successor's user gets the tenant's name, so that name's quota goes unless a user still has it.
func TestQuotaOfFormerMember(t *testing.T) {
	blue := &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/")}
	q := quota.Quota{User: "blue", Leases: 1}
	for user, want := range map[string]bool{"other": true, "blue": false} {
		c := (*auth.Copy)(nil).With(&pontoonpb.AuthDelta{Users: []*pontoonpb.AuthUser{{Name: user}}, Tenants: []*pontoonpb.AuthTenant{blue}})
		if _, removed := removalsOf(c, blue, map[string][]byte{q.Setting(): q.Value()})[q.Setting()]; removed != want {
			t.Errorf("with the user %s, the quota is removed: %t", user, removed)
		}
	}
}

// withSettings is a placement group that has only settings.
type withSettings struct {
	tenancy.Placement
	settings map[string][]byte
	retires  error
}

func (p withSettings) Retires(context.Context) error { return p.retires }

func (withSettings) NewDeletion(context.Context) (ids.Revision, error) { return 0, nil }

func (p withSettings) CurrentSettings(context.Context) (map[string][]byte, error) {
	return p.settings, nil
}

// TestQuotaOfLateMember: a user joins the tenant and gets a quota after the deletion has first read the tenant.
func TestQuotaOfLateMember(t *testing.T) {
	read := &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/"), Created: 5}
	closed := proto.CloneOf(read)
	closed.Members, closed.Deleting = []string{"bob"}, true
	q := quota.Quota{User: "bob", Leases: 1}
	var removals map[string][]byte
	s := New(Deps{
		Placement: withSettings{settings: map[string][]byte{q.Setting(): q.Value()}}, Timeout: time.Minute,
		Users: func(context.Context) (*auth.Copy, error) {
			return (*auth.Copy)(nil).With(&pontoonpb.AuthDelta{Tenants: []*pontoonpb.AuthTenant{closed}}), nil
		},
		Change: func(_ context.Context, c *pontoonpb.AuthCommand, _ proto.Message) ([]byte, error) {
			removals = c.Settings
			return nil, nil
		},
	})
	err := s.removeRecord(t.Context(), read)
	if _, removed := removals[q.Setting()]; err != nil || !removed {
		t.Errorf("got %v and the removals %v, want the quota of bob removed", err, removals)
	}
}

func TestQuotaOfRetiredMember(t *testing.T) {
	blue := &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/")}
	q := quota.Quota{User: "ops", Leases: 1}
	for prefix, want := range map[string]bool{"/blue/": true, "/green/": false} {
		c := (*auth.Copy)(nil).With(&pontoonpb.AuthDelta{Retired: []*pontoonpb.AuthRetired{tenancy.RetireName("ops", []byte(prefix))}})
		if _, removed := removalsOf(c, blue, map[string][]byte{q.Setting(): q.Value()})[q.Setting()]; removed != want {
			t.Errorf("for a former member of %s, the quota is removed: %t", prefix, removed)
		}
	}
}

// TestRulesOfDeletedTenant: they stay only if the prefix is retired, because tenant forget could not delete them otherwise.
func TestRulesOfDeletedTenant(t *testing.T) {
	blue := &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/"), Deleting: true}
	own, neighbor := (&rule.Rule{Prefix: "/blue/a/"}).Setting(), (&rule.Rule{Prefix: "/green/"}).Setting()
	stored := map[string][]byte{own: []byte("{}"), neighbor: []byte("{}")}
	for retires, want := range map[error][]string{nil: nil, status.Error(codes.FailedPrecondition, "upgrade"): {own}} {
		var removed []string
		s := New(Deps{
			Placement: withSettings{settings: stored, retires: retires}, Timeout: time.Minute,
			ClusterError: func(_ context.Context, err error) error { return err },
			Users: func(context.Context) (*auth.Copy, error) {
				return (*auth.Copy)(nil).With(&pontoonpb.AuthDelta{Tenants: []*pontoonpb.AuthTenant{blue}}), nil
			},
			Change: func(_ context.Context, c *pontoonpb.AuthCommand, _ proto.Message) ([]byte, error) {
				removed = slices.Sorted(maps.Keys(c.Settings))
				return nil, nil
			},
		})
		if err := s.removeRecord(t.Context(), blue); err != nil || !slices.Equal(removed, want) {
			t.Errorf("if Retires returns %v: got %v and the removals %q, want %q", retires, err, removed, want)
		}
	}
}
