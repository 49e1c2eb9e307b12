package backup

import (
	"context"
	"maps"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestLeaseRevokedDuringSnapshot: lease 3 has a key but no record, and lease 9 has neither.
func TestLeaseRevokedDuringSnapshot(t *testing.T) {
	s := tenants(t, "b/", ids.UserSpace)
	s.cfg.RevokedLeases = func(context.Context) ([]etcdfile.Lease, error) {
		return []etcdfile.Lease{{ID: 3, TTL: 86400}, {ID: 9, TTL: 90}, {ID: 1, TTL: 99}}, nil
	}
	_, c, _ := export(t, s, Scope{})
	got := map[int64]int64{}
	for _, l := range c.Leases {
		got[l.ID] = l.TTL
	}
	if want := map[int64]int64{1: 10, 2: 20, 3: 86400, 4: 40, 5: 50}; !maps.Equal(got, want) {
		t.Errorf("the file has the TTLs %v, want %v", got, want)
	}
}
