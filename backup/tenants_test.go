package backup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

func tenantFrom(start int64) *pontoonpb.AuthTenant {
	return &pontoonpb.AuthTenant{Prefix: []byte("b/"), Created: start, Start: start, Members: []string{"private"}}
}

// withTenant returns a service for a cluster at revision 6.
func withTenant(t *testing.T, record *pontoonpb.AuthTenant) *Service {
	s := tenants(t, "b/", ids.UserSpace)
	auth, err := s.cfg.Auth(t.Context())
	auth.Tenants = []*pontoonpb.AuthTenant{record}
	s.cfg.Auth = func(context.Context) (etcdfile.Auth, error) { return auth, err }
	return s
}

func discard(*Snapshot) error { return nil }

func TestExportBeginsAtStart(t *testing.T) {
	s := withTenant(t, tenantFrom(5))
	for scope, want := range map[Scope]ids.Revision{{"b/", true}: 5, {"b/\xff", false}: 5, {"b", false}: 5, {"A", false}: 0, {}: 0} {
		if _, c, _ := export(t, s, scope); c.Finished != want {
			t.Errorf("%#v is compacted to %d, want %d", scope, c.Finished, want)
		}
	}
}

func TestSnapshotHasStartedTenants(t *testing.T) {
	for start, want := range map[int64]int{0: 1, 6: 1, 7: 0} {
		file, c, _ := export(t, withTenant(t, tenantFrom(start)), Scope{})
		if a := c.Auth; len(a.Tenants) != want || len(a.Namespaced) != want || want > 0 && !proto.Equal(a.Tenants[0], tenantFrom(start)) {
			t.Errorf("start %d: the file has %+v", start, a)
		}
		if marked := strings.Contains(file, "need Pontoon 0.6.0"); marked != (start == 6) {
			t.Errorf("start %d: the file has the marker: %t", start, marked)
		}
	}
}

func TestExportOfReplacedTenant(t *testing.T) {
	for _, c := range []struct {
		caller, current int64
		want            error
	}{{3, 3, nil}, {3, 5, tenancy.ErrGone}, {7, 7, tenancy.ErrStaleStart}} {
		if err := withTenant(t, tenantFrom(c.current)).Snapshot(t.Context(), Options{Tenant: tenantFrom(c.caller)}, discard); !errors.Is(err, c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestOperatorResumesDuringExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, resume := withTenant(t, tenantFrom(3)), Options{}
		_ = s.Snapshot(t.Context(), Options{Keep: true}, func(snap *Snapshot) error { resume.Resume = snap.ID; return context.Canceled })
		err := s.Snapshot(t.Context(), Options{Tenant: tenantFrom(3)}, func(*Snapshot) error { return s.Snapshot(t.Context(), resume, discard) })
		if err != nil || resume.Resume == 0 {
			t.Errorf("resuming snapshot %x: %v", resume.Resume, err)
		}
	})
}

func TestTenantsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &withTenant(t, tenantFrom(3)).exports
		var order []string
		var wg sync.WaitGroup
		for _, name := range []string{"a", "a", "a", "b"} {
			wg.Go(func() {
				_ = q.run(t.Context(), name, func() error {
					q.slot.token <- struct{}{}
					defer q.slot.release()
					time.Sleep(time.Second)
					order = append(order, name)
					return nil
				})
			})
			synctest.Wait()
		}
		if wg.Wait(); !slices.Equal(order, []string{"a", "b", "a", "a"}) || len(q.queued) > 0 {
			t.Errorf("the order is %v, and %d are still queued", order, len(q.queued))
		}
	})
}
