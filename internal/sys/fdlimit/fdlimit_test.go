package fdlimit

import "testing"

// TestShares: descriptors are left when all shares are used up. Most of a large limit is for clients.
func TestShares(t *testing.T) {
	for limit, clients := range map[uint64]int64{64: 32, 300: 150, 1024: 700, 50_000: 43_000, 1 << 16: 59_000, 1 << 63: 1_000_000} {
		s := divide(limit)
		left := int64(min(limit, limitMax)) - s.Clients - s.Peers - s.Tables
		if s.Clients < clients || s.Peers < 1 || s.Tables < 1 || left < min(int64(limit/4), 80) {
			t.Errorf("a limit of %d gives %+v, and leaves %d", limit, s, left)
		}
	}
}
