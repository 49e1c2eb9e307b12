package tlsserve

import (
	"context"
	"crypto/x509"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// fakeDNS knows n1.example as 10.0.0.1, and 10.0.0.2 as a pod. Other lookups time out.
type fakeDNS struct{}

func (fakeDNS) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	if addr == "10.0.0.2" {
		return []string{"pod.peers.example."}, nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (fakeDNS) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	if host == "n1.example" {
		return []netip.Addr{netip.MustParseAddr("::ffff:10.0.0.1")}, nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestCheckAddress(t *testing.T) {
	tcp := func(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 1} }
	ips := []net.IP{net.ParseIP("10.0.0.3"), net.ParseIP("fe80::1")}
	synctest.Test(t, func(t *testing.T) {
		for i, tc := range []struct {
			names []string
			ips   []net.IP
			from  net.Addr
			ok    bool
		}{
			{nil, nil, tcp("10.0.0.9"), true},
			{nil, ips, tcp("10.0.0.3"), true},
			{nil, ips, &net.TCPAddr{IP: ips[1], Zone: "eth0"}, true},
			{nil, ips, tcp("10.0.0.9"), false},
			{nil, ips, &net.UnixAddr{Net: "unix", Name: "@"}, true},
			{[]string{"slow.example", "n1.example"}, ips, tcp("10.0.0.1"), true},
			{[]string{"n1.example"}, nil, tcp("10.0.0.9"), false},
			{[]string{"pod.peers.example"}, nil, tcp("10.0.0.2"), true},
			{[]string{"*.peers.example"}, nil, tcp("10.0.0.2"), true},
			{[]string{"*.eers.example"}, nil, tcp("10.0.0.2"), false},
		} {
			began := time.Now()
			err := CheckAddress(t.Context(), fakeDNS{}, &x509.Certificate{DNSNames: tc.names, IPAddresses: tc.ips}, tc.from)
			if (err == nil) != tc.ok || tc.ok && time.Since(began) > 0 {
				t.Errorf("case %d: %v after %v", i, err, time.Since(began))
			}
		}
	})
}
