package node

import (
	"bytes"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/tracing"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// ConfigError is a setting that cannot work. Its string fields are Flag (without dashes), Problem and Remedy.
type ConfigError = flagerr.Error

var invalid = flagerr.Invalid

// electionTimeoutMax is etcd's limit. No network needs a longer timeout.
const electionTimeoutMax = 50 * time.Second

// Validate returns the first setting that cannot work, as a *ConfigError.
func (c *Config) Validate() error {
	for _, check := range []func() *ConfigError{
		c.checkIdentity, c.checkURLs, c.checkFirstStart, c.checkTimes, c.checkLimits, c.checkTLS, c.checkAuth,
		c.checkCertIdentity, c.checkAudit,
	} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

func (c *Config) checkIdentity() *ConfigError {
	switch {
	case c.Name == "":
		return invalid("name", "must not be empty").Fix("use this node's name from --initial-cluster")
	case strings.ContainsAny(c.Name, "=,"):
		return invalid("name", "%q contains '=' or ','", c.Name).Fix("choose a name without these characters")
	case c.DataDir == "":
		return invalid("data-dir", "must not be empty").Fix("specify a directory that no other node uses")
	}
	return nil
}

func (c *Config) checkURLs() *ConfigError {
	lists := []struct {
		flag     string
		urls     []url.URL
		injected bool
		bind     bool
		optional bool
	}{
		{flag: "listen-client-urls", urls: c.ListenClientURLs, injected: c.ClientListeners != nil, bind: true},
		{flag: "listen-peer-urls", urls: c.ListenPeerURLs, injected: c.PeerListeners != nil || c.Transport != nil, bind: true},
		{flag: "listen-client-http-urls", urls: c.ListenHTTPURLs, bind: true, optional: true},
		{flag: "listen-metrics-urls", urls: c.ListenMetricsURLs, bind: true, optional: true},
		{flag: "advertise-client-urls", urls: c.AdvertiseClientURLs},
		{flag: "initial-advertise-peer-urls", urls: c.AdvertisePeerURLs},
	}
	for _, l := range lists {
		if len(l.urls) == 0 && !l.injected && !l.optional {
			if l.flag == "advertise-client-urls" {
				return invalid(l.flag, "is required when --listen-client-urls is set").Fix("specify the URLs at which clients reach this node")
			}
			return invalid(l.flag, "must not be empty").Fix("specify at least one URL")
		}
		for _, u := range l.urls {
			if err := checkURL(l.flag, u, l.bind); err != nil {
				return err
			}
		}
	}
	for _, p := range c.ListenPeerURLs {
		if p.Scheme != c.ListenPeerURLs[0].Scheme {
			return invalid("listen-peer-urls", "%s and %s use different schemes", p.String(), c.ListenPeerURLs[0].String()).
				Fix("use https for all of them, or for none")
		}
	}
	for _, u := range c.ListenClientURLs {
		for _, p := range c.ListenPeerURLs {
			if u.Host != "" && u.Host == p.Host && !strings.HasSuffix(u.Host, ":0") {
				return invalid("listen-peer-urls", "%s is also in --listen-client-urls", u.Host).Fix("use different ports for clients and peers")
			}
		}
	}
	return nil
}

// checkURL applies etcd's rules. A URL has a known scheme, a host and a port, and no path. To listen, it
// needs an address instead of a name.
func checkURL(flag string, u url.URL, bind bool) *ConfigError {
	switch u.Scheme {
	case "unix", "unixs":
		if u.Host+u.Path == "" {
			return invalid(flag, "%q has no socket path", u.String()).
				Fix("expected a URL such as %s:///run/pontoon.sock", u.Scheme)
		}
		return nil
	case "http", "https":
	default:
		return invalid(flag, "%q has an unsupported scheme", u.String()).Fix("use http:// or https://")
	}
	host, port, err := net.SplitHostPort(u.Host)
	if err != nil || port == "" {
		return invalid(flag, "%q has no port", u.String()).Fix("expected %s://host:port", u.Scheme)
	}
	if u.Path != "" {
		return invalid(flag, "%q must not have a path", u.String()).Fix("expected %s://host:port", u.Scheme)
	}
	if bind && host != "" && host != "localhost" && net.ParseIP(host) == nil {
		return invalid(flag, "%q has a hostname, but listening requires an IP address", u.String()).
			Fix("use an IP address of this machine, or 0.0.0.0")
	}
	if !bind && host == "" {
		return invalid(flag, "%q has no host", u.String()).Fix("specify the host at which others reach this node")
	}
	return nil
}

func (c *Config) checkCluster() *ConfigError {
	if c.InitialClusterState != ClusterNew && c.InitialClusterState != ClusterExisting {
		return invalid("initial-cluster-state", "invalid value %q", c.InitialClusterState).Fix("expected new or existing")
	}
	if c.BootstrapExpect < 0 || c.BootstrapExpect > 0 && len(c.Join) == 0 {
		return invalid("bootstrap-expect", "invalid value %d", c.BootstrapExpect).Fix("expected the number of nodes that --join leads to")
	}
	if c.DiscoverySRV != "" {
		return c.checkDiscovery()
	}
	if len(c.InitialCluster) == 0 && len(c.Join) > 0 {
		return nil
	}
	if len(c.InitialCluster) == 0 {
		return invalid("initial-cluster", "must not be empty").Fix("list every node as name=peer-URL")
	}
	self := -1
	for i, m := range c.InitialCluster {
		if m.Name == c.Name {
			self = i
		}
		if m.Name == "" || len(m.PeerURLs) == 0 {
			return invalid("initial-cluster", "has an entry without a name or URL").Fix("list every node as name=peer-URL")
		}
		for _, s := range m.PeerURLs {
			u, err := url.Parse(s)
			if err != nil {
				return invalid("initial-cluster", "invalid URL %q", s).Fix("expected name=http://host:port")
			}
			if err := checkURL("initial-cluster", *u, false); err != nil {
				return err
			}
		}
	}
	if self < 0 && len(c.Join) > 0 {
		return nil
	}
	if self < 0 {
		return invalid("initial-cluster", "does not list this node, --name=%q", c.Name).
			Fix("add %s=%s, or set --name to this node's name in the list", c.Name, joinURLs(c.AdvertisePeerURLs))
	}
	if c.joinsAsListed() {
		return nil
	}
	want := c.InitialCluster[self].PeerURLs
	if err := c.advertises(want, net.DefaultResolver.LookupNetIP); err != nil {
		return invalid("initial-cluster", "has %s=%s, but --initial-advertise-peer-urls is %s (%v)",
			c.Name, strings.Join(want, ","), joinURLs(c.AdvertisePeerURLs), err).Fix("the two must match")
	}
	return nil
}

// initialRangesMax bounds the ranges of a new cluster. Later splits can make more.
const initialRangesMax = 100_000

func (c *Config) checkSplits() *ConfigError {
	if len(c.InitialSplits) >= initialRangesMax {
		return invalid("initial-splits", "would create %d ranges", len(c.InitialSplits)+1).
			Fix("the maximum is %d", initialRangesMax)
	}
	for i, s := range c.InitialSplits {
		if len(s) == 0 {
			return invalid("initial-splits", "contains an empty key").Fix("remove it: the first range always starts there")
		}
		if i > 0 && bytes.Compare(c.InitialSplits[i-1], s) >= 0 {
			return invalid("initial-splits", "%q does not sort after %q", s, c.InitialSplits[i-1]).
				Fix("list the keys in ascending order, without duplicates")
		}
	}
	return nil
}

func (c *Config) checkTimes() *ConfigError {
	switch {
	case c.HeartbeatInterval <= 0:
		return invalid("heartbeat-interval", "must be positive").Fix("100 (milliseconds) suits a local network")
	case c.ElectionTimeout <= 0:
		return invalid("election-timeout", "must be positive").Fix("1000 (milliseconds) suits a local network")
	case 5*c.HeartbeatInterval > c.ElectionTimeout:
		return invalid("election-timeout", "%v is less than five times --heartbeat-interval %v", c.ElectionTimeout, c.HeartbeatInterval).
			Fix("raise it or lower the heartbeat interval; ten times is typical")
	case c.ElectionTimeout > electionTimeoutMax:
		return invalid("election-timeout", "%v is too long", c.ElectionTimeout).Fix("the maximum is %v", electionTimeoutMax)
	case c.SequencerProof != ProofLease && c.SequencerProof != ProofQuorum:
		return invalid("sequencer-proof", "invalid value %q", c.SequencerProof).Fix("expected lease or quorum")
	case !slices.Contains([]LeaderPolicy{LeadersAuto, LeadersGathered, LeadersSpread}, c.LeaderPolicy):
		return invalid("leader-policy", "invalid value %q", c.LeaderPolicy).Fix("expected auto, gathered or spread")
	}
	return nil
}

func (c *Config) checkAudit() *ConfigError {
	const turnOn = "set --audit to changes or writes"
	switch {
	case !slices.Contains(audit.Levels, c.Audit):
		return invalid("audit", "invalid value %q", c.Audit).Fix("expected off, changes or writes")
	case c.Audit == audit.Off && len(c.AuditReads) > 0:
		return invalid("audit-reads", "has no effect with --audit=off").Fix(turnOn)
	case c.Audit == audit.Off && c.AuditCopy != nil:
		return invalid("audit-stdout", "has no effect with --audit=off").Fix(turnOn)
	}
	return nil
}

func (c *Config) checkCertIdentity() *ConfigError {
	switch {
	case !slices.Contains([]auth.CertIdentity{"", auth.CommonName, auth.URI}, c.ClientCertIdentity):
		return invalid("client-cert-identity", "invalid value %q", c.ClientCertIdentity).Fix("expected cn or uri")
	case c.ClientCertIdentity == auth.URI && !c.ClientTLS.ClientCertAuth:
		return invalid("client-cert-identity", "has no effect without --client-cert-auth").Fix("add that flag")
	}
	return nil
}

// RequestBytesMax bounds a request. Together with the other requests of its log entry it has to fit into one
// message between nodes (transport.MaxPayload). A larger entry would never reach the followers, and its range
// would stop for ever.
const RequestBytesMax = 12 << 20

// keyBytesMin is the least value of --max-key-bytes. Commands such as adopt store their own records as keys.
const keyBytesMin = 1 << 10

// engineBytesMin is the least size of the cache and of a memtable. Pebble panics if one is too small for its own header.
var engineBytesMin = threshold.New("node.engineBytesMin", 1<<20, 32<<10)

// Pebble does not accept a memtable of 4 GiB.
const memTableBytesMax = 2 << 30

func (c *Config) checkLimits() *ConfigError {
	least := engineBytesMin.Get()
	switch {
	case c.ClientTransport != TransportGRPCGo && c.ClientTransport != TransportPontoon:
		return invalid("client-transport", "invalid value %q", c.ClientTransport).
			Fix("expected %s or %s", TransportGRPCGo, TransportPontoon)
	case c.MaxTxnOps == 0:
		return invalid("max-txn-ops", "must be positive").Fix("etcd's default is 128")
	case c.MaxRequestBytes == 0 || c.MaxRequestBytes > RequestBytesMax:
		return invalid("max-request-bytes", "%d is out of range", c.MaxRequestBytes).Fix("expected 1 to %d", RequestBytesMax)
	case c.MaxKeyBytes < keyBytesMin || c.MaxKeyBytes > RequestBytesMax:
		return invalid("max-key-bytes", "%d is out of range", c.MaxKeyBytes).Fix("expected %d to %d", keyBytesMin, RequestBytesMax)
	case c.MemoryLimit < 0 || c.MemoryLimit > 0 && c.MemoryLimit < memoryLimitMin:
		return invalid("memory-limit", "%d is too small", c.MemoryLimit).
			Fix("use at least %d MiB, or 0 for no limit", memoryLimitMin>>20)
	case c.CacheBytes < 0 || c.CacheBytes > 0 && c.CacheBytes < int64(least):
		return invalid("engine-cache-bytes", "%d is too small", c.CacheBytes).Fix("use at least 1 MiB")
	case c.Compactions < 0:
		return invalid("engine-compactions", "%d is negative", c.Compactions).Fix("use 0 for the default")
	case c.SnapshotBytesPerSecond != 0 && c.SnapshotBytesPerSecond < 1<<20:
		return invalid("snapshot-rate", "%d bytes per second is too slow", c.SnapshotBytesPerSecond).Fix("use at least 1MiB")
	case c.Tracing.Enabled && (c.Tracing.PerMillion < 0 || c.Tracing.PerMillion > tracing.Million):
		return invalid("distributed-tracing-sampling-rate", "%d is out of range", c.Tracing.PerMillion).
			Fix("the rate is per million: 1000 traces one request in a thousand")
	case c.MemTableBytes > 0 && c.MemTableBytes < uint64(least) || c.MemTableBytes > memTableBytesMax:
		return invalid("engine-memtable-bytes", "%d is out of range", c.MemTableBytes).
			Fix("expected %d to %d", least, memTableBytesMax)
	}
	return nil
}

func (c *Config) checkAuth() *ConfigError {
	if _, err := c.tokens(); err != nil {
		return invalid("auth-token", "%v", err).Fix("expected simple, or jwt with the paths of its key files")
	}
	return nil
}

func (c *Config) checkTLS() *ConfigError {
	pairs := []struct {
		prefix, cert, key string
		auto              bool
		urls              []url.URL
		auth              bool
		ca                string
	}{
		{"", c.ClientTLS.CertFile, c.ClientTLS.KeyFile, c.ClientAutoTLS, c.clientSideURLs(),
			c.ClientTLS.ClientCertAuth, c.ClientTLS.TrustedCAFile},
		{"peer-", c.PeerTLS.CertFile, c.PeerTLS.KeyFile, c.PeerAutoTLS, c.ListenPeerURLs,
			c.PeerTLS.ClientCertAuth, c.PeerTLS.TrustedCAFile},
	}
	for _, p := range pairs {
		if (p.cert == "") != (p.key == "") {
			return invalid(p.prefix+"cert-file", "must be set together with --%skey-file", p.prefix).Fix("set both or neither")
		}
		hasCert := p.cert != "" || p.auto
		for _, u := range p.urls {
			if listener.Secure(u) && !hasCert {
				return invalid(p.prefix+"cert-file", "is required to listen on %s", u.String()).
					Fix("set --%scert-file and --%skey-file, or --%sauto-tls", p.prefix, p.prefix, p.prefix)
			}
		}
		if p.auth && p.ca == "" && !p.auto && slices.ContainsFunc(p.urls, listener.Secure) {
			return invalid(p.prefix+"client-cert-auth", "requires a trusted CA").Fix("set --%strusted-ca-file", p.prefix)
		}
	}
	return nil
}
