package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

// ParseInitialCluster reads etcd's form, name=URL[,name=URL…]. A name with several URLs appears once for each
// of them. The members are returned in the order in which their names first appear.
func ParseInitialCluster(s string) ([]Member, error) {
	var out []Member
	for part := range strings.SplitSeq(s, ",") {
		part = strings.TrimSpace(part)
		if part == "" {
			continue
		}
		name, addr, ok := strings.Cut(part, "=")
		if !ok || name == "" || addr == "" {
			return nil, invalid("initial-cluster", "%q is not name=URL", part).
				Fix("use the form n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380")
		}
		i := slices.IndexFunc(out, func(m Member) bool { return m.Name == name })
		if i < 0 {
			out = append(out, Member{Name: name})
			i = len(out) - 1
		}
		if !slices.Contains(out[i].PeerURLs, addr) {
			out[i].PeerURLs = append(out[i].PeerURLs, addr)
		}
	}
	return out, nil
}

// ParseURLs reads a comma-separated list of URLs. Errors name the flag.
func ParseURLs(flag, s string) ([]url.URL, error) {
	var out []url.URL
	for part := range strings.SplitSeq(s, ",") {
		part = strings.TrimSpace(part)
		if part == "" {
			continue
		}
		u, err := url.Parse(part)
		if err != nil {
			return nil, invalid(flag, "%q is not a URL", part).Fix("use the form http://host:port")
		}
		out = append(out, *u)
	}
	return out, nil
}

// Normalize brings URLs into the form in which they are compared: without a slash after the port, and without
// duplicates. Letters keep their case, because member ids are computed from the text.
func (c *Config) Normalize() {
	for _, us := range []*[]url.URL{&c.ListenClientURLs, &c.ListenHTTPURLs, &c.ListenPeerURLs, &c.ListenMetricsURLs, &c.AdvertiseClientURLs, &c.AdvertisePeerURLs} {
		var once []url.URL
		for _, u := range *us {
			if u = withoutSlash(u); !slices.Contains(once, u) {
				once = append(once, u)
			}
		}
		*us = once
	}
	for _, m := range c.InitialCluster {
		for i, s := range m.PeerURLs {
			if u, err := url.Parse(s); err == nil {
				u := withoutSlash(*u)
				m.PeerURLs[i] = u.String()
			}
		}
	}
}

func withoutSlash(u url.URL) url.URL {
	if u.Path == "/" && (u.Scheme == "http" || u.Scheme == "https") {
		u.Path = ""
	}
	return u
}

// resolveTimeout bounds the lookup of host names at a node's first start. The names of a pod may appear late.
const resolveTimeout = 15 * time.Second

// lookup returns the addresses of a host name.
type lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

// advertises returns an error unless these URLs are the advertised ones. As in etcd, a name and its address
// are the same place.
func (c *Config) advertises(urls []string, resolve lookup) error {
	if len(urls) != len(c.AdvertisePeerURLs) {
		return errors.New("the number of URLs differs")
	}
	ctx, cancel := context.WithTimeout(c.context(), resolveTimeout)
	defer cancel()
	rest := slices.Clone(c.AdvertisePeerURLs)
	for _, s := range urls {
		u, err := url.Parse(s)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(rest, func(o url.URL) bool { return strings.EqualFold(o.String(), s) })
		if i < 0 {
			i = slices.IndexFunc(rest, func(o url.URL) bool {
				same, rerr := samePlace(ctx, resolve, *u, o)
				err = errors.Join(err, rerr)
				return same
			})
		}
		if i < 0 && err != nil {
			return err
		}
		if i < 0 {
			return fmt.Errorf("%s is a different address", s)
		}
		rest = slices.Delete(rest, i, i+1)
	}
	return nil
}

func samePlace(ctx context.Context, resolve lookup, a, b url.URL) (bool, error) {
	if a.Scheme != b.Scheme || a.Port() != b.Port() || a.Path != b.Path {
		return false, nil
	}
	if strings.EqualFold(a.Hostname(), b.Hostname()) {
		return true, nil
	}
	as, err := addresses(ctx, resolve, a.Hostname())
	if err != nil {
		return false, err
	}
	bs, err := addresses(ctx, resolve, b.Hostname())
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(as, func(x netip.Addr) bool { return slices.Contains(bs, x) }), nil
}

// addresses looks up a host until it is found or the context ends.
func addresses(ctx context.Context, resolve lookup, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip.Unmap()}, nil
	}
	for {
		found, err := resolve(ctx, "ip", host)
		if err == nil {
			for i := range found {
				found[i] = found[i].Unmap()
			}
			return found, nil
		}
		if !clock.Sleep(ctx, time.Second) {
			if dns, ok := errors.AsType[*net.DNSError](err); ok {
				err = errors.New(dns.Err)
			}
			return nil, fmt.Errorf("failed to resolve %s: %w", host, err)
		}
	}
}

// joinsAsListed reports whether the node joins without --initial-advertise-peer-urls, which etcd allows.
func (c *Config) joinsAsListed() bool {
	return c.InitialClusterState == ClusterExisting && slices.Equal(c.AdvertisePeerURLs, Default().AdvertisePeerURLs)
}

// AdvertiseOwnEntry takes the node's peer URLs from --initial-cluster, if that lists it. It is only for the first start,
// because the member may have another address later.
func (c *Config) AdvertiseOwnEntry() {
	i := slices.IndexFunc(c.InitialCluster, func(m Member) bool { return m.Name == c.Name })
	if i < 0 {
		return
	}
	c.AdvertisePeerURLs = nil
	for _, s := range c.InitialCluster[i].PeerURLs {
		if u, err := url.Parse(s); err == nil { // checkCluster rejects any other
			c.AdvertisePeerURLs = append(c.AdvertisePeerURLs, *u)
		}
	}
}
