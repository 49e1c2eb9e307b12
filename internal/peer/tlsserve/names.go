package tlsserve

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// Resolver is the part of *net.Resolver that CheckAddress uses.
type Resolver interface {
	LookupAddr(ctx context.Context, addr string) ([]string, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// lookupTimeout limits the DNS lookups of one handshake.
const lookupTimeout = 5 * time.Second

// CheckAddress is etcd's check of a peer certificate: if it has subject alternative names, one of them must
// be the caller's IP address, resolve to it, or match its reverse DNS entry. Unix sockets have no address to
// check.
func CheckAddress(ctx context.Context, dns Resolver, cert *x509.Certificate, from net.Addr) error {
	at, err := netip.ParseAddrPort(from.String())
	if err != nil || from.Network() == "unix" || len(cert.IPAddresses)+len(cert.DNSNames) == 0 {
		return nil
	}
	ip := at.Addr().Unmap().WithZone("")
	if slices.ContainsFunc(cert.IPAddresses, net.IP(ip.AsSlice()).Equal) || inDNS(ctx, dns, cert.DNSNames, ip) {
		return nil
	}
	return fmt.Errorf("tls: %q does not match any of DNSNames %q or IP addresses %v; add the address to the "+
		"certificate, or set --peer-skip-client-san-verification", ip, cert.DNSNames, cert.IPAddresses)
}

// inDNS runs its lookups concurrently, so that a name that times out does not delay one that matches.
func inDNS(ctx context.Context, dns Resolver, names []string, ip netip.Addr) bool {
	if len(names) == 0 {
		return false
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	matches := make(chan bool, len(names)+1)
	wg.Go(func() {
		hosts, _ := dns.LookupAddr(ctx, ip.String())
		matches <- slices.ContainsFunc(hosts, func(host string) bool { return named(names, host) })
	})
	for _, name := range names {
		wg.Go(func() {
			var addrs []netip.Addr
			if !strings.HasPrefix(name, "*.") {
				addrs, _ = dns.LookupNetIP(ctx, "ip", name)
			}
			matches <- slices.ContainsFunc(addrs, func(a netip.Addr) bool { return a.Unmap().WithZone("") == ip })
		})
	}
	for range cap(matches) {
		if <-matches {
			return true
		}
	}
	return false
}

// named reports whether host is one of names. As in etcd, a wildcard matches any number of labels.
func named(names []string, host string) bool {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	return slices.ContainsFunc(names, func(name string) bool {
		name = strings.ToLower(name)
		return name == host || strings.HasPrefix(name, "*.") && strings.HasSuffix(host, name[1:])
	})
}
