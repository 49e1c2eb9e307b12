package node

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// TestAdvertises: URLs are compared by the place that they mean, not by their spelling.
func TestAdvertises(t *testing.T) {
	names := map[string]string{"n1.local": "10.0.0.1", "localhost": "::1 127.0.0.1", "N1": "10.0.0.1", "mapped": "::ffff:10.0.0.1"}
	resolve := func(_ context.Context, _, host string) (out []netip.Addr, err error) {
		for s := range strings.FieldsSeq(names[host]) {
			out = append(out, netip.MustParseAddr(s))
		}
		if out == nil {
			return nil, &net.DNSError{Err: "no such host", Name: host}
		}
		return out, nil
	}
	for _, tc := range []struct {
		advertised, cluster string
		want                string // part of the error
	}{
		{"http://10.0.0.1:1", "http://10.0.0.1:1", ""},
		{"http://n1.local:1", "http://10.0.0.1:1", ""},
		{"http://N1:1", "http://n1.local:1", ""},
		{"http://unknown:1", "http://UNKNOWN:1", ""},
		{"http://127.0.0.1:1", "http://localhost:1", ""},
		{"http://mapped:1", "http://10.0.0.1:1", ""},
		{"http://10.0.0.1:1,http://127.0.0.1:2", "http://localhost:2,http://n1.local:1", ""},
		{"http://10.0.0.1:1", "http://10.0.0.1:2", "a different address"},
		{"http://10.0.0.1:1", "https://10.0.0.1:1", "a different address"},
		{"http://10.0.0.1:1", "http://10.0.0.2:1", "a different address"},
		{"http://10.0.0.1:1,http://10.0.0.1:2", "http://10.0.0.1:1", "number"},
		{"http://unknown:1", "http://10.0.0.1:1", "failed to resolve unknown: no such host"},
	} {
		us, err := ParseURLs("x", tc.advertised)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		c := Config{AdvertisePeerURLs: us, Context: ctx}
		err = c.advertises(strings.Split(tc.cluster, ","), resolve)
		cancel()
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s and %s: %v, want %q", tc.advertised, tc.cluster, err, tc.want)
		}
	}
}
