package servercmd

import (
	"net/url"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/spf13/pflag"
)

// serverOptions are the options of `pontoon server`. Environment variables and the configuration file are
// applied through the flags, so all sources use the same names.
type serverOptions struct {
	cfg        node.Config
	configFile string
	log        logOptions
	cluster    string // --initial-cluster, parsed when all other flags are known
	compaction struct{ mode, retention string }
	tls        tlsOptions
	version    bool
	imports    importOptions

	flags  *pflag.FlagSet
	groups []flagGroup // in the order of the help text
}

// tlsOptions apply to both listeners.
type tlsOptions struct {
	cipherSuites []string
	min, max     string
}

type flagGroup struct {
	title string
	flags *pflag.FlagSet
}

func newServerOptions() *serverOptions {
	o := &serverOptions{cfg: node.Default(), flags: pflag.NewFlagSet("server", pflag.ContinueOnError)}
	o.cfg.Salvage = salvage.Member
	o.cfg.DataDir = "" // the default depends on the name
	o.memberFlags(o.group("Member"))
	o.clusterFlags(o.group("Clustering (all nodes of a new cluster must agree on these)"))
	o.importFlags(o.group("Import (counts only if the data directory is empty)"))
	o.limitFlags(o.group("Limits"))
	o.clientTLSFlags(o.group("Security of clients"))
	o.peerTLSFlags(o.group("Security between nodes"))
	o.log.register(o.group("Logging and monitoring"))
	o.monitorFlags(o.groups[len(o.groups)-1].flags)
	o.tracingFlags(o.group("Distributed tracing"))
	o.engineFlags(o.group("Pontoon's own"))
	for _, g := range o.groups {
		o.flags.AddFlagSet(g.flags)
	}
	o.olderNames("watch-progress-notify-interval", "warning-unary-request-duration",
		"peer-skip-client-san-verification", "max-learners",
		"enable-distributed-tracing", "distributed-tracing-address", "distributed-tracing-service-name",
		"distributed-tracing-instance-id", "distributed-tracing-sampling-rate")
	for _, f := range inertFlags {
		v := o.flags.VarPF(&inertValue{}, f.name, "", f.why)
		v.Hidden = true
		if f.boolean {
			v.NoOptDefVal = "true"
		}
	}
	o.flags.VisitAll(func(f *pflag.Flag) {
		if f.Value = (&tidyValue{Value: f.Value}); f.DefValue == "[]" {
			f.DefValue = "" // help omits empty defaults only for pflag's own list types
		}
	})
	return o
}

func (o *serverOptions) group(title string) *pflag.FlagSet {
	fs := pflag.NewFlagSet(title, pflag.ContinueOnError)
	fs.SortFlags = false
	o.groups = append(o.groups, flagGroup{title, fs})
	return fs
}

func (o *serverOptions) memberFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	urls := func(name string, to *[]url.URL, help string) { fs.Var(urlsValue{name, to}, name, help) }
	fs.StringVar(&c.Name, "name", c.Name, "this node's name in --initial-cluster")
	fs.StringVar(&c.DataDir, "data-dir", "", "directory of this node's data (default ${name}.pontoon, or ${name}.etcd if only that exists)")
	fs.StringVar(&c.EtcdWALDir, "wal-dir", "", "etcd's WAL directory, which a migration reads; Pontoon's own log is in --data-dir")
	fs.StringVar(&c.OwnerSocket, "owner-socket", node.OwnerSocketAuto,
		"when to create "+node.OwnerSocketName+" in the data directory: auto (once auth is enabled), always or never")
	urls("listen-client-urls", &c.ListenClientURLs, "where to listen for clients")
	urls("listen-client-http-urls", &c.ListenHTTPURLs, "where to serve HTTP alone, the JSON API included, besides the client URLs")
	fs.BoolVar(&c.Gateway, "enable-grpc-gateway", c.Gateway, "serve the API as JSON, too, under /v3/")
	fs.BoolVar(&c.Console, "enable-console", c.Console,
		"serve the web console at /console/; it needs --enable-grpc-gateway")
	fs.StringVar(&c.ClientTransport, "client-transport", c.ClientTransport,
		"which server speaks gRPC with clients: pontoon, or grpc-go, which needs more CPU")
	urls("advertise-client-urls", &c.AdvertiseClientURLs, "how clients reach this node")
	urls("listen-peer-urls", &c.ListenPeerURLs, "where to listen for the other nodes")
	fs.Var(millisValue{&c.HeartbeatInterval}, "heartbeat-interval", "milliseconds between heartbeats")
	fs.Var(millisValue{&c.ElectionTimeout}, "election-timeout", "milliseconds of silence after which a leader is taken for dead")
	fs.DurationVar(&c.KeepAliveMinTime, "grpc-keepalive-min-time", c.KeepAliveMinTime, "a client that pings more often is disconnected")
	fs.DurationVar(&c.KeepAliveInterval, "grpc-keepalive-interval", c.KeepAliveInterval, "time between the node's own pings to clients (0: none)")
	fs.DurationVar(&c.KeepAliveTimeout, "grpc-keepalive-timeout", c.KeepAliveTimeout, "time a client has to answer a ping")
	fs.BoolVar(&c.ReusePort, "socket-reuse-port", false, "let several processes listen on the same ports (SO_REUSEPORT)")
	fs.BoolVar(&c.ReuseAddress, "socket-reuse-address", false, "listen on addresses in TIME_WAIT (always the case)")
	fs.StringVar(&o.configFile, "config-file", "", "YAML file of these settings; flags and environment variables are then not looked at")
}

func (o *serverOptions) clusterFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.Var(urlsValue{"initial-advertise-peer-urls", &c.AdvertisePeerURLs}, "initial-advertise-peer-urls", "how the other nodes reach this one")
	fs.StringVar(&o.cluster, "initial-cluster", "", "every node of the new cluster, name=URL,… (default: this node alone)")
	fs.StringVar(&c.InitialClusterState, "initial-cluster-state", c.InitialClusterState, "new, or existing (after etcdctl member add)")
	fs.StringVar(&c.DiscoverySRV, "discovery-srv", "", "domain whose DNS SRV records list the members, instead of --initial-cluster")
	fs.StringVar(&c.DiscoverySRVName, "discovery-srv-name", "", "suffix of the service name in those records")
	fs.StringSliceVar(&c.Join, "join", nil,
		"join the cluster of which a node has this peer address; with --initial-cluster, the nodes listed there found it first")
	fs.DurationVar(&c.Balance.RepairAfter, "repair-after", 5*time.Minute, "how long a node may be silent before its replicas are replaced")
	fs.Var(labelsValue{&c.Labels}, "node-labels", "where this node is (region=eu,zone=a,rack=7): replicas are spread over these")
	fs.StringVar(&c.InitialClusterToken, "initial-cluster-token", c.InitialClusterToken, "tells clusters with the same addresses apart")
	fs.BoolVar(&c.ForceNewCluster, "force-new-cluster", false,
		"after quorum is lost, make this member a cluster of one; it needs a replica of every range")
	fs.Var(splitsValue{&c.InitialSplits}, "initial-splits", "cut the user keys into n ranges, or at these keys (k1,k2,…)")
	fs.IntVar(&c.Replicas, "replicas", 0, "replication factor of a new cluster (default: one copy for each member, up to 5)")
}

func (o *serverOptions) limitFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.UintVar(&c.MaxTxnOps, "max-txn-ops", c.MaxTxnOps, "operations in one transaction")
	fs.UintVar(&c.MaxLearners, "max-learners", c.MaxLearners,
		"members without a vote that the cluster may have")
	fs.UintVar(&c.MaxRequestBytes, "max-request-bytes", c.MaxRequestBytes, "size of one client request")
	fs.Uint32Var(&c.MaxConcurrentStreams, "max-concurrent-streams", c.MaxConcurrentStreams, "streams of one client connection")
	fs.DurationVar(&c.WatchProgressInterval, "watch-progress-notify-interval", c.WatchProgressInterval, "time between notifications of progress to watchers that ask for them")
	fs.Int64Var(&c.WatchBufferBytes, "watch-buffer-bytes", c.WatchBufferBytes, "bytes that may wait to be sent to watchers")
	fs.Var(sizeValue{&c.MemoryLimit}, "memory-limit",
		"memory of this node, as in 4GiB: requests for which there is none wait or are refused "+
			"(0: no limit; default three quarters of what the machine or the container has)")
	fs.Int64Var(&c.QuotaBytes, "quota-backend-bytes", c.QuotaBytes, "size of this node's data from which on writes are refused (0: no limit but the disk's)")
	fs.StringVar(&o.compaction.retention, "auto-compaction-retention", "0",
		"how much of the past to keep: hours, or a time as in 30m; with revision, revisions (0: all)")
	fs.StringVar(&o.compaction.mode, "auto-compaction-mode", node.CompactPeriodic,
		"what that counts: periodic or revision")
}

// olderNames registers settings a second time, under the names that they had in etcd until 3.6.
func (o *serverOptions) olderNames(names ...string) {
	for _, name := range names {
		f := *o.flags.Lookup(name)
		f.Name, f.Hidden = "experimental-"+name, true
		o.flags.AddFlag(&f)
	}
}

func (o *serverOptions) clientTLSFlags(fs *pflag.FlagSet) {
	t := &o.cfg.ClientTLS
	fs.StringVar(&t.CertFile, "cert-file", "", "certificate of the client listener")
	fs.StringVar(&t.KeyFile, "key-file", "", "its key")
	fs.StringVar(&t.TrustedCAFile, "trusted-ca-file", "", "CA that client certificates must come from")
	fs.BoolVar(&t.ClientCertAuth, "client-cert-auth", false, "clients must show a certificate")
	fs.StringVar(&t.CRLFile, "client-crl-file", "", "client certificates that were revoked")
	fs.Var(cli.ListValue{To: &t.AllowedHostnames}, "client-cert-allowed-hostname", "names one of which a client certificate must carry")
	fs.StringVar(&t.ClientCertFile, "client-cert-file", "", "certificate this node shows as a client, if another one")
	fs.StringVar(&t.ClientKeyFile, "client-key-file", "", "its key")
	fs.Var(originsValue{&o.cfg.Origins}, "cors", "web sites whose pages may use the API from a browser (*: all; default: none)")
	fs.Var(cli.ListValue{To: &o.cfg.Hosts}, "host-whitelist", "names by which HTTP requests without TLS may call this node (default: any)")
	fs.BoolVar(&o.cfg.ClientAutoTLS, "auto-tls", false, "make a certificate for the client listener")
	a := &o.cfg.Auth
	fs.StringVar(&a.AuthToken, "auth-token", a.AuthToken,
		"what users get for their password: simple, or "+
			"jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m")
	fs.UintVar(&a.AuthTokenTTL, "auth-token-ttl", a.AuthTokenTTL,
		"seconds that a simple token stays good without use")
	fs.UintVar(&a.BcryptCost, "bcrypt-cost", a.BcryptCost,
		"cost of hashing a password, 4 to 31: each step doubles the time")
}

func (o *serverOptions) peerTLSFlags(fs *pflag.FlagSet) {
	t := &o.cfg.PeerTLS
	fs.StringVar(&t.CertFile, "peer-cert-file", "", "certificate of the peer listener")
	fs.StringVar(&t.KeyFile, "peer-key-file", "", "its key")
	fs.StringVar(&t.TrustedCAFile, "peer-trusted-ca-file", "", "CA that the other nodes' certificates must come from")
	fs.BoolVar(&t.ClientCertAuth, "peer-client-cert-auth", false, "the other nodes must show a certificate")
	fs.StringVar(&t.CRLFile, "peer-crl-file", "", "peer certificates that were revoked")
	fs.Var(cli.ListValue{To: &t.AllowedCNs}, "peer-cert-allowed-cn", "common names one of which a peer certificate must carry")
	fs.Var(cli.ListValue{To: &t.AllowedHostnames}, "peer-cert-allowed-hostname", "names one of which a peer certificate must carry")
	fs.BoolVar(&t.SkipClientSANVerify, "peer-skip-client-san-verification", false, "do not check the names in peer certificates")
	fs.StringVar(&t.ClientCertFile, "peer-client-cert-file", "", "certificate this node shows to the others, if another one")
	fs.StringVar(&t.ClientKeyFile, "peer-client-key-file", "", "its key")
	fs.BoolVar(&o.cfg.PeerAutoTLS, "peer-auto-tls", false, "make a certificate for the peer listener")
	fs.UintVar(&o.cfg.SelfSignedYears, "self-signed-cert-validity", o.cfg.SelfSignedYears, "years a certificate made here is valid")
	fs.Var(cli.ListValue{To: &o.tls.cipherSuites}, "cipher-suites", "TLS cipher suites of both listeners (default: Go's)")
	fs.StringVar(&o.tls.min, "tls-min-version", "TLS1.2", "least TLS version, TLS1.2 or TLS1.3")
	fs.StringVar(&o.tls.max, "tls-max-version", "", "greatest TLS version, TLS1.2 or TLS1.3 (default: Go's)")
}

func (o *serverOptions) monitorFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.Var(urlsValue{"listen-metrics-urls", &c.ListenMetricsURLs}, "listen-metrics-urls", "where to serve /metrics and /health besides the client URLs")
	fs.Var(metricsValue{&c.ExtensiveMetrics}, "metrics",
		"extensive adds grpc_server_handling_seconds, the duration of all calls")
	fs.DurationVar(&c.SlowRequest, "warning-unary-request-duration", c.SlowRequest, "log requests that take longer")
	fs.StringVar((*string)(&c.Audit), "audit", string(c.Audit),
		"which calls the audit log has: off, changes (by operators, and refusals), or writes, too")
	fs.BoolVar(&c.Pprof, "enable-pprof", false, "serve /debug/pprof/ on the client URLs")
	fs.BoolVar(&o.version, "version", false, "print the version and exit")
}

func (o *serverOptions) tracingFlags(fs *pflag.FlagSet) {
	t := &o.cfg.Tracing
	fs.BoolVar(&t.Enabled, "enable-distributed-tracing", false,
		"send traces of requests to an OpenTelemetry collector")
	fs.StringVar(&t.Address, "distributed-tracing-address", t.Address, "where the collector is, without TLS")
	fs.StringVar(&t.Service, "distributed-tracing-service-name", t.Service,
		"what the traces are called; the same for all nodes")
	fs.StringVar(&t.Instance, "distributed-tracing-instance-id", "", "what this node is called in them")
	fs.IntVar(&t.PerMillion, "distributed-tracing-sampling-rate", 0,
		"requests that are traced, of a million, besides those that their clients trace")
}

func (o *serverOptions) engineFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.Int64Var(&c.CacheBytes, "engine-cache-bytes", c.CacheBytes,
		"block cache of the storage engine, including memtables; the default grows with a --memory-limit above 16GiB")
	fs.Uint64Var(&c.MemTableBytes, "engine-memtable-bytes", c.MemTableBytes,
		"size of one memtable of the storage engine; the default grows with the block cache")
	fs.IntVar(&c.Compactions, "engine-compactions", 0,
		"maximum concurrent compactions of the storage engine (0: 2 to 16, by processors and cache size)")
	fs.Var(sizeValue{&c.SnapshotBytesPerSecond}, "snapshot-rate",
		"bytes per second of Raft snapshots that this node sends, as in 200MiB (default: 8MiB per processor, 32MiB to 512MiB)")
	fs.IntVar(&c.Workers, "raft-workers", c.Workers, "workers that step Raft groups (0: one per processor)")
	fs.StringVar((*string)(&c.SequencerProof), "sequencer-proof", string(c.SequencerProof), "what proves the sequencer: quorum, or lease, which is faster and trusts clocks: no paused or migrated machines")
	fs.StringVar((*string)(&c.LeaderPolicy), "leader-policy", string(c.LeaderPolicy),
		"where range leaders go: gathered (on one node), spread, or auto (spread while that node is busy)")
}
