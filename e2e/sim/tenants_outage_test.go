package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestTenantLockedOutDuringOutage cuts off the range of the leases, of a tenant's keys, or of the adoption records.
func TestTenantLockedOutDuringOutage(t *testing.T) {
	for _, down := range []ids.RangeID{ids.FirstUserRange - 1, ids.FirstUserRange, ids.FirstUserRange + 1} {
		withTenants(t, 0, func(t *testing.T, r *tenantRig) {
			api, named := r.at(4).tenants(), fmt.Sprintf("range %d:", down)
			r.write(r.create(1, "blue", 0), 1, "old")
			r.muteAll(down)
			// An idle leader serves reads until a write shows it that it has no quorum.
			_, _ = r.at(1).lease().LeaseGrant(r.root, &pb.LeaseGrantRequest{TTL: 60})
			for _, key := range []string{"/a", "/z"} {
				_, _ = r.at(1).kv().Put(r.root, &pb.PutRequest{Key: []byte(key)})
			}
			preview, err := api.TenantDelete(r.root, &pontoonpb.TenantDeleteRequest{Tenant: "blue", Preview: true})
			r.must(err)
			if leases := down < ids.FirstUserRange; (preview.Leases < 0) != leases || (preview.Keys < 0) == leases {
				t.Errorf("without range %d, the preview is %v", down, preview)
			}
			_, err = api.TenantDelete(r.root, &pontoonpb.TenantDeleteRequest{Tenant: "blue", Previewed: preview.Tenant})
			if text := fmt.Sprint(err); !strings.Contains(text, "locked out") || !strings.Contains(text, named) {
				t.Errorf("without range %d, the deletion says: %v", down, err)
			}
			if _, err := pb.NewAuthClient(r.at(2)).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "blue", Password: "p"}); err == nil {
				t.Errorf("without range %d, the tenant still logs in", down)
			}
			_, err = api.TenantCreate(r.root, &pontoonpb.TenantCreateRequest{Name: "amber"})
			if healthy := down > ids.FirstUserRange; healthy && err != nil || !healthy && !strings.Contains(fmt.Sprint(err), named) {
				t.Errorf("without range %d, a creation says: %v", down, err)
			}
			r.muteAll(0)
			if text := r.warnings(r.root); !strings.Contains(text, "tenant-deleting") || !strings.Contains(text, "blue") {
				t.Errorf("without range %d, root is warned of %s", down, text)
			}
			r.must(errorOf(pb.NewAuthClient(r.at(1)).UserGrantRole(r.root, &pb.AuthUserGrantRoleRequest{User: "u0", Role: "pontoon:viewer"})))
			if text := r.warnings(r.logIn(4, "u0", "p")); !strings.Contains(text, "tenant-deleting") || strings.Contains(text, "blue") {
				t.Errorf("without range %d, a viewer is warned of %s", down, text)
			}
			if r.remove(4, "blue"); strings.Contains(r.warnings(r.root), "tenant-deleting") {
				t.Error("the warning outlasts the deletion")
			}
		})
	}
}

func TestUnavailableTenantIsNamed(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		r.create(1, "amber", 0)
		r.create(1, "green", 0)
		expect := func(want ...uint64) {
			r.Eventually(time.Minute, "the list and the status", func() error {
				list, err := r.at(4).tenants().TenantList(r.root, &pontoonpb.TenantListRequest{Usage: true})
				r.must(err)
				status, err := r.at(4).admin().Overview(r.root, &pontoonpb.OverviewRequest{})
				r.must(err)
				amber, green, text := list.Tenants[0], list.Tenants[1], fmt.Sprint(status.Problems)
				if len(amber.UnavailableRanges) > 0 || amber.RangesUnknown || !slices.Equal(green.UnavailableRanges, want) ||
					strings.Contains(text, "amber") || strings.Contains(text, "unavailable tenants: green") != (len(want) > 0) {
					return fmt.Errorf("got %v and %s", list, text)
				}
				return nil
			})
		}
		expect()
		r.muteAll(ids.FirstUserRange + 1)
		_, _ = r.at(1).kv().Put(r.root, &pb.PutRequest{Key: []byte("/green/k")}) // wakes the range
		expect(uint64(ids.FirstUserRange + 1))
		r.muteAll(0)
		expect()
	})
}

// TestSuccessorInheritsNothing: from its first moment on, a revived tenant is not charged for its deleted data.
func TestSuccessorInheritsNothing(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		blue := r.create(1, "blue", 8<<20)
		for _, prefix := range []string{"/blue", "/blue/", "/blue/events/", "/blue2/"} {
			own := rule.Rule{Prefix: prefix, Replicas: 3}
			r.must(errorOf(r.at(1).admin().SettingPut(r.root, &pontoonpb.SettingRecord{Name: own.Setting(), Value: own.Value()})))
		}
		for range 3 {
			r.write(blue, 1, strings.Repeat("x", 100<<10))
		}
		time.Sleep(10 * time.Second)
		r.remove(4, "blue")
		blue = r.create(4, "blue", 64<<10)
		for i := range 80 {
			if holders := r.holders(1, "/blue/a"); i == 40 { // the new leader has not seen the history grow
				r.Transfer(ids.FirstUserRange, holders[(slices.Index(holders, r.Leader(ids.FirstUserRange))+1)%len(holders)])
			}
			r.write(blue, 2, "v")
			time.Sleep(200 * time.Millisecond)
		}
		list, err := r.at(3).tenants().TenantList(r.root, &pontoonpb.TenantListRequest{Usage: true})
		r.must(err)
		if row := list.Tenants[0]; !row.Measured || row.Bytes > 16<<10 {
			t.Errorf("the successor is %v", row)
		}
		settings, err := r.at(3).admin().Settings(r.root, &pontoonpb.SettingsRequest{})
		r.must(err)
		if text := fmt.Sprint(settings); strings.Count(text, "rule//blue") != 4 { // a returning customer keeps its rules
			t.Errorf("the settings are %s", text)
		}
	})
}
