package backup

import (
	"context"
	"maps"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestLeaseRevokedDuringSnapshot: the cut is at revision 6. Lease 3 has a key but no record, and lease 9 has neither.
// The IDs 1, 3 and 4 were granted more than once.
func TestLeaseRevokedDuringSnapshot(t *testing.T) {
	s := tenants(t, "b/", ids.UserSpace)
	s.cfg.RevokedLeases = func(context.Context) ([]RevokedLease, error) {
		return []RevokedLease{
			{ID: 3, TTL: 33, Revision: 9}, {ID: 3, TTL: 86400, Revision: 7}, {ID: 3, TTL: 31, Revision: 3},
			{ID: 9, TTL: 90, Revision: 7}, {ID: 1, TTL: 11, Revision: 8}, {ID: 4, TTL: 44, Revision: 4},
		}, nil
	}
	_, c, _ := export(t, s, Scope{})
	got := map[int64]int64{}
	for _, l := range c.Leases {
		got[l.ID] = l.TTL
	}
	if want := map[int64]int64{1: 11, 2: 20, 3: 86400, 4: 40, 5: 50}; !maps.Equal(got, want) {
		t.Errorf("the file has the TTLs %v, want %v", got, want)
	}
}
