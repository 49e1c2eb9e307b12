package backup

import (
	"context"
	"reflect"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestFilesFollowTheFloor saves a cluster at revision 6, whose tenant starts at 3. Its compaction at 7 overtakes the snapshot.
func TestFilesFollowTheFloor(t *testing.T) {
	for compacted, want := range map[ids.Revision]ids.Revision{4: 4, 7: 6} {
		s := withTenant(t, tenantFrom(3))
		auth, err := s.cfg.Auth(t.Context())
		auth.Floors = []etcdfile.Floor{{Prefix: []byte("b/"), Revision: compacted}}
		s.cfg.Auth = func(context.Context) (etcdfile.Auth, error) { return auth, err }

		for scope, floor := range map[Scope]ids.Revision{{"b/", true}: want, {"b/\xff", false}: want, {"b", false}: want, {"A", false}: 0} {
			if _, c, _ := export(t, s, scope); c.Finished != floor || c.Auth.Floors != nil || c.Settings != nil {
				t.Errorf("%#v should be compacted to %d, and have no floors or settings: %+v", scope, floor, c)
			}
		}
		_, c, _ := export(t, s, Scope{})
		stored := []etcdfile.Floor{{Prefix: []byte("b/"), Revision: want}}
		if c.Finished != 0 || !reflect.DeepEqual(c.Auth.Floors, stored) || len(c.Settings) != 1 {
			t.Errorf("the whole cluster should have its history, its setting and the floor %d: %+v", want, c)
		}
	}
}
