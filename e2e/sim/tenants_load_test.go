package sim

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// overwrite replaces one key with 10 kB, compacts, and waits for a second.
func (r *tenantRig) overwrite(ctx context.Context) error {
	defer time.Sleep(time.Second)
	value := make([]byte, 10_000)
	_, _ = rand.Read(value)
	resp, err := r.at(4).kv().Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: value})
	if err != nil {
		return err
	}
	return r.compact(ctx, 4, resp.Header.Revision)
}

func (r *tenantRig) warnings(ctx context.Context) string {
	resp, err := r.at(4).admin().Overview(ctx, &pontoonpb.OverviewRequest{})
	r.must(err)
	return fmt.Sprint(resp.Warnings)
}

// TestTenantQuota: a tenant's compactions relieve its quota, but its disk use stays bounded while the cluster does not
// compact. Leader changes and merges reset the accounts, and must not change that.
func TestTenantQuota(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		const limit = 200_000
		blue, holders, written := r.create(1, "blue", limit), r.holders(1, "/blue/a"), 0
		for ; written < 6*limit; written += 10_000 {
			switch written {
			case limit, 3 * limit:
				r.Transfer(ids.FirstUserRange, holders[(slices.Index(holders, r.Leader(ids.FirstUserRange))+1)%len(holders)])
			case 2 * limit:
				r.Align(1, "/blue/a")
				r.Eventually(time.Minute, "the merge", func() error { return r.Merge(1, "/blue/a") })
			}
			if same(r.overwrite(blue), rpctypes.ErrGRPCNoSpace) {
				break
			}
		}
		if written < 4*limit || written >= 6*limit {
			t.Fatalf("the tenant has written %d bytes with a quota of %d, want a little over four times that", written, limit)
		}
		status, err := r.at(4).maintenance().Status(blue, &pb.StatusRequest{})
		if r.must(err); status.DbSizeQuota != limit || status.DbSize < limit || status.DbSize > 2*limit {
			t.Errorf("its status is %v", status)
		}
		if text := r.warnings(r.root); !strings.Contains(text, "tenant blue") || !strings.Contains(text, "tenants-uncompacted") {
			t.Errorf("root is warned of %s", text)
		}
		r.must(errorOf(pb.NewAuthClient(r.at(1)).UserGrantRole(r.root, &pb.AuthUserGrantRoleRequest{User: "u0", Role: "pontoon:viewer"})))
		if text := r.warnings(r.logIn(4, "u0", "p")); strings.Contains(text, "blue") {
			t.Errorf("a viewer is warned of %s", text)
		}
		r.must(r.compact(r.root, 1, status.Header.Revision))
		r.Eventually(time.Minute, "room after the cluster's compaction", func() error { return r.overwrite(blue) })
	})
}

func TestTenantWithoutQuotaIsMeasured(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		blue := r.create(1, "blue", 0)
		r.write(blue, 1, strings.Repeat("x", 1000))
		r.Eventually(time.Minute, "the usage", func() error {
			list, err := r.at(4).tenants().TenantList(r.root, &pontoonpb.TenantListRequest{Usage: true})
			r.must(err)
			status, err := r.at(4).maintenance().Status(blue, &pb.StatusRequest{})
			r.must(err)
			if row := list.Tenants[0]; !row.Measured || row.Keys != 2 || row.Limits.Keys != 0 || row.Bytes < 2000 || status.DbSize != row.Bytes {
				return fmt.Errorf("got %v and %v", row, status)
			}
			return nil
		})
		if p, err := r.at(4).admin().Plan(r.root, &pontoonpb.PlanQuery{Quotas: true}); err != nil || len(p.Quotas) > 0 {
			t.Errorf("the quotas are %v, %v", p, err)
		}
	})
}

// TestTenantDiskIsFlat: with automatic compaction, a tenant can overwrite a key forever.
func TestTenantDiskIsFlat(t *testing.T) {
	longtest.Skip(t)
	withTenants(t, 20*time.Second, func(t *testing.T, r *tenantRig) {
		blue := r.create(1, "blue", 200_000)
		var peaks [3]uint64
		for second := range 900 {
			if r.must(r.overwrite(blue)); second%10 == 0 {
				resp, err := r.at(1).admin().RangeShow(r.root, &pontoonpb.RangeShowRequest{Key: []byte("/blue/a")})
				r.must(err)
				peaks[second/300] = max(peaks[second/300], resp.Range.SizeBytes)
			}
		}
		if t.Logf("the range's peak sizes, for each 3 MB written: %v", peaks); peaks[1] == 0 || peaks[2] > peaks[1]+500_000 {
			t.Error("the range keeps growing")
		}
		if text := r.warnings(r.root); strings.Contains(text, "tenant") {
			t.Errorf("root is warned of %s", text)
		}
	})
}

// TestThousandTenants has each tenant compact once in five minutes. Time is virtual, and only the network takes any, so
// latencies count round trips.
func TestThousandTenants(t *testing.T) {
	longtest.Skip(t)
	withTenants(t, 10*time.Minute, func(t *testing.T, r *tenantRig) {
		const oneWay = 10 * time.Millisecond
		var tenants []context.Context
		for i := range 1000 {
			tenants = append(tenants, r.create(1+i%4, fmt.Sprint("t", i), 1<<20))
		}
		e, probe, plain := r.at(4), r.create(1, "probe", 0), r.logIn(1, "u0", "p")
		trips := func(ctx context.Context, lease int64) (n [3]time.Duration) {
			for i, request := range []func() error{
				func() error { return errorOf(e.keepAliveOnce(ctx, lease)) },
				func() error { return errorOf(e.kv().Put(ctx, &pb.PutRequest{Key: []byte("k")})) },
				func() error { return errorOf(e.kv().Range(ctx, &pb.RangeRequest{Key: []byte("k")})) },
			} {
				began := time.Now()
				r.must(request())
				n[i] = time.Since(began).Round(2 * oneWay)
			}
			return n
		}
		authRevision := func() uint64 {
			resp, err := pb.NewAuthClient(e).AuthStatus(r.root, &pb.AuthStatusRequest{})
			r.must(err)
			return resp.AuthRevision
		}
		r.must(errorOf(e.lease().LeaseGrant(plain, &pb.LeaseGrantRequest{ID: 1, TTL: 60})))
		r.must(errorOf(e.lease().LeaseGrant(probe, &pb.LeaseGrantRequest{ID: 2, TTL: 60})))
		r.slowAllLinks(oneWay)
		before, began := authRevision(), time.Now()
		var own, others [3]time.Duration
		for i, ctx := range tenants {
			time.Sleep(time.Until(began.Add(time.Duration(i) * 300 * time.Millisecond)))
			at := 1 + i%3
			put, err := r.at(at).kv().Put(ctx, &pb.PutRequest{Key: []byte("k")})
			r.must(err)
			if r.must(r.compact(ctx, at, put.Header.Revision)); i%5 == 0 {
				a, b := trips(probe, 2), trips(plain, 1)
				for k := range a {
					own[k], others[k] = own[k]+a[k], others[k]+b[k]
				}
			}
		}
		t.Logf("in %v, 200 keep-alives, puts and gets took a tenant %v, and another user %v", time.Since(began), own, others)
		for k := range own {
			if own[k] > others[k]+100*2*oneWay { // an additional call would add 200 round trips; periodic work adds a few
				t.Errorf("request %d needs more round trips in a tenant", k)
			}
		}
		list, err := e.tenants().TenantList(r.root, &pontoonpb.TenantListRequest{Usage: true})
		if r.must(err); authRevision() != before || len(list.Tenants) != 1001 || len(list.Errors) > 0 {
			t.Errorf("auth revision %d, was %d; %d tenants, errors %q", authRevision(), before, len(list.Tenants), list.Errors)
		}
	})
}
