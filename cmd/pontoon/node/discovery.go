package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/listener"
)

// With --discovery-srv, DNS has the initial cluster. It is asked only if the node has to bootstrap or to join.
// SRV records have no member names, and all nodes must compute the same first state. So each member is called
// by its host and port until it registers under its own name.

// discoveryTimeout limits all lookups of a discovery together.
const discoveryTimeout = 30 * time.Second

// resolver is the part of *net.Resolver that a discovery uses.
type resolver interface {
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// discovery is the state of a Config's DNS discovery.
type discovery struct {
	resolver resolver // nil: the system's
	self     string   // this node's name in InitialCluster; empty until DNS has answered
}

// listedName returns this node's name in InitialCluster.
func (c *Config) listedName() string {
	if c.discovery.self != "" {
		return c.discovery.self
	}
	return c.Name
}

// checkDiscovery is checkCluster for a configuration with DiscoverySRV.
func (c *Config) checkDiscovery() *ConfigError {
	if len(c.Join) > 0 || len(c.InitialCluster) > 0 && c.discovery.self == "" {
		return invalid("discovery-srv", "multiple discovery or bootstrap flags are set").
			Fix("use it without --initial-cluster and --join")
	}
	return nil
}

// discover fills InitialCluster from DNS, if that is asked for and not done yet. Its errors are not
// ConfigErrors: the records may appear, so a service manager should start the node again.
func (c *Config) discover() error {
	if c.DiscoverySRV == "" || len(c.InitialCluster) > 0 {
		return nil
	}
	r := c.discovery.resolver
	if r == nil {
		r = net.DefaultResolver
	}
	ctx, cancel := context.WithTimeout(c.context(), discoveryTimeout)
	defer cancel()
	urls, err := c.lookupPeers(ctx, r)
	var members []Member
	var own []string
	for _, u := range urls {
		members = append(members, Member{Name: u.Host, PeerURLs: []string{u.String()}})
		if slices.ContainsFunc(c.AdvertisePeerURLs, func(advertised url.URL) bool { return leadsTo(ctx, r, u, advertised) }) {
			own = append(own, u.Host)
		}
	}
	switch {
	case len(urls) == 0:
		return fmt.Errorf("failed to discover the cluster: %w; publish an SRV record for each member", err)
	case len(own) != 1:
		return fmt.Errorf("failed to discover the cluster: %d of the SRV records of %s (%s) lead to %s: expected one; "+
			"correct the records or --initial-advertise-peer-urls",
			len(own), c.DiscoverySRV, joinURLs(urls), joinURLs(c.AdvertisePeerURLs))
	}
	// As in etcd: a forged record must not lead to just any host with a certificate of a public CA.
	if c.PeerTLS.TrustedCAFile == "" && slices.ContainsFunc(urls, listener.Secure) {
		c.PeerTLS.ServerName = c.DiscoverySRV
	}
	c.InitialCluster, c.discovery.self = members, own[0]
	return nil
}

// leadsTo is samePlace without its retries: the name of a peer that has not started may not resolve yet.
func leadsTo(ctx context.Context, r resolver, record, advertised url.URL) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	same, _ := samePlace(ctx, func(ctx context.Context, network, host string) ([]netip.Addr, error) {
		addrs, err := r.LookupNetIP(ctx, network, host)
		if err != nil {
			cancel()
		}
		return addrs, err
	}, record, advertised)
	return same
}

// lookupPeers returns the peer URLs in etcd's SRV records. The error says why there are none.
func (c *Config) lookupPeers(ctx context.Context, r resolver) (urls []url.URL, err error) {
	var failures []string
	for _, kind := range [][2]string{{"https", "etcd-server-ssl"}, {"http", "etcd-server"}} {
		scheme, service := kind[0], kind[1]
		if c.DiscoverySRVName != "" {
			service += "-" + c.DiscoverySRVName
		}
		_, records, err := r.LookupSRV(ctx, service, "tcp", c.DiscoverySRV)
		if err == nil {
			err = fmt.Errorf("_%s._tcp.%s names no host", service, c.DiscoverySRV)
		}
		failures = append(failures, err.Error())
		for _, record := range records {
			target := strings.TrimSuffix(record.Target, ".") // "." means that the service is not offered
			u := url.URL{Scheme: scheme, Host: net.JoinHostPort(target, strconv.Itoa(int(record.Port)))}
			if target != "" && !slices.ContainsFunc(urls, func(o url.URL) bool { return o.Host == u.Host }) {
				urls = append(urls, u)
			}
		}
	}
	if len(urls) == 0 {
		return nil, errors.New(strings.Join(failures, "; "))
	}
	return urls, nil
}
