package backup

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestFilesBeginAtDeletion saves a cluster at revision 6, whose tenant starts at 3. A deletion at 7 overtakes the snapshot.
func TestFilesBeginAtDeletion(t *testing.T) {
	for deleted, want := range map[ids.Revision]ids.Revision{4: 4, 7: 6} {
		s := withTenant(t, tenantFrom(3))
		s.cfg.TenantDeleted = func(context.Context) (ids.Revision, error) { return deleted, nil }
		for scope, floor := range map[Scope]ids.Revision{{}: want, {"A", false}: want, {"b", false}: want, {"b/", true}: 3} {
			if _, c, _ := export(t, s, scope); c.Finished != floor {
				t.Errorf("after a deletion at %d, %#v is compacted to %d, want %d", deleted, scope, c.Finished, floor)
			}
		}
		if h, err := s.Hash(t.Context(), 0); err != nil || h.Floor != want {
			t.Errorf("after a deletion at %d, the hash begins at %d, want %d (%v)", deleted, h.Floor, want, err)
		}
	}
}
