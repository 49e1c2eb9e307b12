package listener

import "testing"

func TestParsePeer(t *testing.T) {
	for _, tc := range []struct {
		peer, addr        string
		byDefault, secure bool
	}{
		{"n1:2380", "n1:2380", true, true},
		{"[::1]:2380", "[::1]:2380", false, false},
		{"http://n1:2380", "n1:2380", true, false},
		{"https://n1:2380", "n1:2380", false, true},
		{"unix:///run/a", "unix:/run/a", true, false},
		{"unixs:/run/a", "unix:/run/a", false, true},
	} {
		if addr, secure := ParsePeer(tc.peer, tc.byDefault); addr != tc.addr || secure != tc.secure {
			t.Errorf("%+v: got %q, %v", tc, addr, secure)
		}
	}
}
