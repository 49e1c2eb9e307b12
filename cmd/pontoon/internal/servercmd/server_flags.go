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
	cfg         node.Config
	configFile  string
	log         logOptions
	cluster     string // --initial-cluster, parsed when all other flags are known
	compaction  compactionFlags
	tls         tlsOptions
	gates       gateOptions
	version     bool
	auditStdout bool
	imports     importOptions

	removedFile string // see retire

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
	o.importFlags(o.group("Import (applies only if the data directory is empty)"))
	o.limitFlags(o.group("Limits"))
	o.clientTLSFlags(o.group("Client security"))
	o.peerTLSFlags(o.group("Peer security"))
	o.log.register(o.group("Logging and monitoring"))
	o.monitorFlags(o.groups[len(o.groups)-1].flags)
	o.tracingFlags(o.group("Distributed tracing"))
	o.engineFlags(o.group("Storage engine and replication"))
	o.gates.register(o.group("Feature gates"))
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
		_ = o.flags.SetAnnotation(f.Name, cli.ServerFlag, nil) // fails only for an unknown flag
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
	fs.StringVar(&c.Name, "name", c.Name, "name of this node, as listed in --initial-cluster")
	fs.StringVar(&c.DataDir, "data-dir", "", "path to the data directory (default ${name}.pontoon, or ${name}.etcd if only that exists)")
	fs.StringVar(&c.EtcdWALDir, "wal-dir", "", "path to etcd's WAL directory, read only during a migration; Pontoon "+
		"keeps its own WAL in --data-dir")
	fs.StringVar(&c.OwnerSocket, "owner-socket", node.OwnerSocketAuto,
		"when to create "+node.OwnerSocketName+" in the data directory: auto (once auth is enabled), always or never")
	urls("listen-client-urls", &c.ListenClientURLs, "URLs to listen on for client traffic")
	urls("listen-client-http-urls", &c.ListenHTTPURLs, "additional URLs to listen on for HTTP-only client traffic, "+
		"including the JSON API")
	fs.BoolVar(&c.Gateway, "enable-grpc-gateway", c.Gateway, "serve the JSON API under /v3/")
	fs.BoolVar(&c.Console, "enable-console", c.Console,
		"serve the web console at /console/ (requires --enable-grpc-gateway)")
	fs.StringVar(&c.ClientTransport, "client-transport", c.ClientTransport,
		"gRPC server implementation for clients: pontoon, or grpc-go (uses more CPU)")
	urls("advertise-client-urls", &c.AdvertiseClientURLs, "client URLs to advertise to clients and other nodes")
	urls("listen-peer-urls", &c.ListenPeerURLs, "URLs to listen on for peer traffic")
	fs.Var(millisValue{&c.HeartbeatInterval}, "heartbeat-interval", "Raft heartbeat interval, in milliseconds")
	fs.Var(millisValue{&c.ElectionTimeout}, "election-timeout", "time without a heartbeat before a leader is considered "+
		"failed, in milliseconds")
	fs.DurationVar(&c.KeepAliveMinTime, "grpc-keepalive-min-time", c.KeepAliveMinTime, "minimum interval between client pings; "+
		"clients that ping more often are disconnected")
	fs.DurationVar(&c.KeepAliveInterval, "grpc-keepalive-interval", c.KeepAliveInterval, "interval between the server's keepalive "+
		"pings to clients (0: the default)")
	fs.DurationVar(&c.KeepAliveTimeout, "grpc-keepalive-timeout", c.KeepAliveTimeout, "time to wait for a ping response before "+
		"closing a client connection")
	fs.BoolVar(&c.ReusePort, "socket-reuse-port", false, "allow several processes to listen on the same ports (SO_REUSEPORT)")
	fs.BoolVar(&c.ReuseAddress, "socket-reuse-address", false, "allow listening on addresses in TIME_WAIT (always enabled)")
	fs.StringVar(&o.configFile, "config-file", "", "path to a YAML configuration file; if set, other flags and "+
		"environment variables are ignored")
}

func (o *serverOptions) clusterFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.Var(urlsValue{"initial-advertise-peer-urls", &c.AdvertisePeerURLs}, "initial-advertise-peer-urls", "peer URLs to advertise to the other nodes")
	fs.StringVar(&o.cluster, "initial-cluster", "", "nodes that bootstrap the cluster, as name=URL,… (default: only this node)")
	fs.StringVar(&c.InitialClusterState, "initial-cluster-state", c.InitialClusterState, "initial cluster state: new, or existing "+
		"(after etcdctl member add)")
	fs.StringVar(&c.DiscoverySRV, "discovery-srv", "", "domain whose DNS SRV records list the members, instead of --initial-cluster")
	fs.StringVar(&c.DiscoverySRVName, "discovery-srv-name", "", "service name suffix for the --discovery-srv lookup")
	fs.StringSliceVar(&c.Join, "join", nil,
		"peer addresses of a cluster to join; with --initial-cluster, the listed nodes bootstrap the cluster")
	fs.IntVar(&c.BootstrapExpect, "bootstrap-expect", 0, "with --join and --initial-cluster: bootstrap only once this `number` "+
		"of nodes respond at the --join addresses (default: one at each address)")
	fs.StringVar(&c.MovedFrom, "moved-from", "", "this node's previous peer `URL`, if it has moved with its disk, "+
		"and too few other nodes can admit that")
	fs.StringVar(&o.removedFile, "removed-file", "", "with --join and --initial-cluster: a removed node creates this `file` "+
		"and exits with 4, and does not rejoin while it exists")
	fs.StringVar(&c.PublishMembers, "publish-members", "", "in Kubernetes: list the pods that hold replicas on the Helm "+
		"chart's objects with this `name`")
	fs.DurationVar(&c.Balance.RepairAfter, "repair-after", 5*time.Minute, "how long a node can be unreachable before its "+
		"replicas are replaced")
	fs.Var(labelsValue{&c.Labels}, "node-labels", "locality labels to spread replicas across, such as region=eu,zone=a,rack=7")
	fs.StringVar(&c.InitialClusterToken, "initial-cluster-token", c.InitialClusterToken, "token that distinguishes this cluster "+
		"from others, at bootstrap and when a node joins")
	fs.BoolVar(&c.ForceNewCluster, "force-new-cluster", false,
		"after quorum loss, restart as a single-member cluster; this node must have a replica of every range")
	fs.Var(splitsValue{&c.InitialSplits}, "initial-splits", "number of initial ranges, or comma-separated keys to split at")
	fs.IntVar(&c.Replicas, "replicas", 0, "replication factor of a new cluster (default: one replica per member, up to 5)")
	fs.StringVar(&c.InitialRootPasswordFile, "initial-root-password-file", "", "start a new cluster with auth enabled, and with "+
		"root's password from this `file`")
}

func (o *serverOptions) limitFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.UintVar(&c.MaxTxnOps, "max-txn-ops", c.MaxTxnOps, "maximum number of operations in a transaction")
	fs.UintVar(&c.MaxLearners, "max-learners", c.MaxLearners,
		"maximum number of learner (non-voting) members")
	fs.UintVar(&c.MaxRequestBytes, "max-request-bytes", c.MaxRequestBytes, "maximum size of a client request, in bytes")
	cli.AcceptUnits(fs, "max-request-bytes")
	fs.UintVar(&c.MaxKeyBytes, "max-key-bytes", c.MaxKeyBytes, "maximum size of a key that a client puts, in bytes")
	cli.AcceptUnits(fs, "max-key-bytes")
	fs.Uint32Var(&c.MaxConcurrentStreams, "max-concurrent-streams", c.MaxConcurrentStreams, "maximum concurrent streams per client connection")
	fs.DurationVar(&c.WatchProgressInterval, "watch-progress-notify-interval", c.WatchProgressInterval, "interval between progress notifications "+
		"to watchers that request them")
	fs.Int64Var(&c.WatchBufferBytes, "watch-buffer-bytes", c.WatchBufferBytes, "maximum size of events buffered for watchers, such as 64MiB")
	cli.AcceptUnits(fs, "watch-buffer-bytes")
	fs.Var(sizeValue{&c.MemoryLimit}, "memory-limit",
		"memory limit of this node, such as 4GiB; requests that would exceed it are queued or rejected (0: no limit; "+
			"default: 75% of the machine's or container's memory)")
	fs.Int64Var(&c.QuotaBytes, "quota-backend-bytes", c.QuotaBytes, "data size in bytes at which this node rejects "+
		"writes (0: limited only by the disk)")
	cli.AcceptUnits(fs, "quota-backend-bytes")
	o.compaction.register(fs)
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
	fs.StringVar(&t.CertFile, "cert-file", "", "path to the server's TLS certificate for client connections")
	fs.StringVar(&t.KeyFile, "key-file", "", "path to the server's TLS private key")
	fs.StringVar(&t.TrustedCAFile, "trusted-ca-file", "", "path to the CA bundle that verifies client certificates, "+
		"or to a directory of *.crt files")
	fs.BoolVar(&t.ClientCertAuth, "client-cert-auth", false, "require clients to present a valid TLS certificate (mTLS)")
	fs.StringVar((*string)(&o.cfg.ClientCertIdentity), "client-cert-identity", "cn",
		"the part of a client certificate that names the user: cn (common name), or uri (its only URI SAN, such as a SPIFFE ID)")
	fs.StringVar(&t.CRLFile, "client-crl-file", "", "path to the revocation list for client certificates")
	fs.Var(cli.ListValue{To: &t.AllowedHostnames}, "client-cert-allowed-hostname", "accept only client certificates that "+
		"are valid for one of these hostnames")
	fs.StringVar(&t.ClientCertFile, "client-cert-file", "", "path to the TLS certificate that this node presents as a "+
		"client (default: --cert-file)")
	fs.StringVar(&t.ClientKeyFile, "client-key-file", "", "path to the private key for --client-cert-file")
	fs.Var(originsValue{&o.cfg.Origins}, "cors", "origins allowed to call the API from a browser (*: all; default: none)")
	fs.Var(cli.ListValue{To: &o.cfg.Hosts}, "host-whitelist", "hostnames accepted in the Host header of non-TLS HTTP "+
		"requests (default: any)")
	fs.BoolVar(&o.cfg.ClientAutoTLS, "auto-tls", false, "generate a self-signed certificate for client connections")
	a := &o.cfg.Auth
	fs.StringVar(&a.AuthToken, "auth-token", a.AuthToken,
		"auth token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m")
	fs.UintVar(&a.AuthTokenTTL, "auth-token-ttl", a.AuthTokenTTL,
		"idle time after which a simple auth token expires, in seconds")
	fs.UintVar(&a.BcryptCost, "bcrypt-cost", a.BcryptCost,
		"bcrypt cost for password hashes, 4 to 31; each increment doubles the time")
}

func (o *serverOptions) peerTLSFlags(fs *pflag.FlagSet) {
	t := &o.cfg.PeerTLS
	fs.StringVar(&t.CertFile, "peer-cert-file", "", "path to the TLS certificate for peer connections")
	fs.StringVar(&t.KeyFile, "peer-key-file", "", "path to the TLS private key for peer connections")
	fs.StringVar(&t.TrustedCAFile, "peer-trusted-ca-file", "", "path to the CA bundle that verifies peer certificates, "+
		"or to a directory of *.crt files")
	fs.BoolVar(&t.ClientCertAuth, "peer-client-cert-auth", false, "require peers to present a valid TLS certificate (mTLS)")
	fs.StringVar(&t.CRLFile, "peer-crl-file", "", "path to the revocation list for peer certificates")
	fs.Var(cli.ListValue{To: &t.AllowedCNs}, "peer-cert-allowed-cn", "accept only peer certificates with one of these common names")
	fs.Var(cli.ListValue{To: &t.AllowedHostnames}, "peer-cert-allowed-hostname", "accept only peer certificates that are "+
		"valid for one of these hostnames")
	fs.BoolVar(&t.SkipClientSANVerify, "peer-skip-client-san-verification", false, "skip verification of the subject "+
		"alternative names in peer client certificates")
	fs.StringVar(&t.ClientCertFile, "peer-client-cert-file", "", "path to the TLS certificate for outgoing peer "+
		"connections (default: --peer-cert-file)")
	fs.StringVar(&t.ClientKeyFile, "peer-client-key-file", "", "path to the private key for --peer-client-cert-file")
	fs.BoolVar(&o.cfg.PeerAutoTLS, "peer-auto-tls", false, "generate a self-signed certificate for peer connections")
	fs.UintVar(&o.cfg.SelfSignedYears, "self-signed-cert-validity", o.cfg.SelfSignedYears, "validity of the certificates from "+
		"--auto-tls and --peer-auto-tls, in years")
	fs.Var(cli.ListValue{To: &o.tls.cipherSuites}, "cipher-suites", "TLS cipher suites for client and peer connections "+
		"(default: Go's defaults)")
	fs.StringVar(&o.tls.min, "tls-min-version", "TLS1.2", "minimum TLS version: TLS1.2 or TLS1.3")
	fs.StringVar(&o.tls.max, "tls-max-version", "", "maximum TLS version: TLS1.2 or TLS1.3 (default: Go's default)")
}

func (o *serverOptions) monitorFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.Var(urlsValue{"listen-metrics-urls", &c.ListenMetricsURLs}, "listen-metrics-urls", "additional URLs to serve /metrics and /health on")
	fs.Var(metricsValue{&c.ExtensiveMetrics}, "metrics",
		"metrics detail: basic, or extensive to add the grpc_server_handling_seconds histogram")
	fs.DurationVar(&c.SlowRequest, "warning-unary-request-duration", c.SlowRequest, "log a warning for requests that take "+
		"longer than this")
	fs.StringVar((*string)(&c.Audit), "audit", string(c.Audit), auditUsage)
	fs.Var(cli.ListValue{To: &c.AuditReads}, "audit-reads", "comma-separated key prefixes whose reads and watches are also audited")
	fs.BoolVar(&o.auditStdout, "audit-stdout", false, "also write audit records to stdout, for a log collector")
	fs.BoolVar(&c.Pprof, "enable-pprof", false, "serve /debug/pprof/ on the client URLs")
	fs.BoolVar(&o.version, "version", false, "print the version and exit")
}

func (o *serverOptions) tracingFlags(fs *pflag.FlagSet) {
	t := &o.cfg.Tracing
	fs.BoolVar(&t.Enabled, "enable-distributed-tracing", false,
		"export request traces to an OpenTelemetry collector")
	fs.StringVar(&t.Address, "distributed-tracing-address", t.Address, "address of the OpenTelemetry collector (no TLS)")
	fs.StringVar(&t.Service, "distributed-tracing-service-name", t.Service,
		"service name in traces; use the same name on all nodes")
	fs.StringVar(&t.Instance, "distributed-tracing-instance-id", "", "instance ID of this node in traces")
	fs.IntVar(&t.PerMillion, "distributed-tracing-sampling-rate", 0,
		"requests to sample per million, in addition to those that clients trace")
}

func (o *serverOptions) engineFlags(fs *pflag.FlagSet) {
	c := &o.cfg
	fs.Int64Var(&c.CacheBytes, "engine-cache-bytes", c.CacheBytes,
		"size of the storage engine's block cache including memtables, such as 8GiB; the default grows with a --memory-limit above 16GiB")
	cli.AcceptUnits(fs, "engine-cache-bytes")
	fs.Uint64Var(&c.MemTableBytes, "engine-memtable-bytes", c.MemTableBytes,
		"size of each storage engine memtable, such as 128MiB; the default grows with the block cache")
	cli.AcceptUnits(fs, "engine-memtable-bytes")
	fs.IntVar(&c.Compactions, "engine-compactions", 0,
		"maximum concurrent storage engine compactions (0: 2 to 16, based on CPUs and cache size)")
	fs.Var(sizeValue{&c.SnapshotBytesPerSecond}, "snapshot-rate",
		"per-second limit on outgoing Raft snapshots, such as 200MiB (0 or default: 8MiB per CPU, 32MiB to 512MiB)")
	fs.IntVar(&c.Workers, "raft-workers", c.Workers, "number of Raft worker goroutines (0: one per CPU)")
	fs.StringVar((*string)(&c.SequencerProof), "sequencer-proof", string(c.SequencerProof), "how the sequencer confirms its "+
		"leadership: quorum, or lease (faster, but relies on clocks: unsafe if machines are paused or live-migrated)")
	fs.StringVar((*string)(&c.LeaderPolicy), "leader-policy", string(c.LeaderPolicy),
		"leader placement: gathered (colocated on one node), spread, or auto (spread while that node is busy)")
}
