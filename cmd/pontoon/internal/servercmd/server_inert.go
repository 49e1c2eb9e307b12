package servercmd

// inertFlag is a flag of etcd that is accepted but has no effect. A warning says why.
type inertFlag struct {
	name    string
	boolean bool
	why     string
	// refuse makes the flag an error, because a node that ignores it would not do what was asked for.
	refuse bool
	// silent is the value that only asks for what happens anyway. It causes no warning.
	silent string
}

// Reasons that several flags share.
const (
	noBbolt     = "there is no bbolt file; the engine has its own settings, --engine-*"
	noSnapshots = "Raft logs are cut by how far followers have applied, and there are no snapshot or WAL files to keep"
	noDiscovery = "discovery services are not supported; list the nodes in --initial-cluster"
	obsolete    = "etcd has dropped it as well"
	isCompared  = "replicas are always compared in the background, at a pace of their own"
	noV2        = "there is no v2 API"
	leaseTimes  = "what is left of a lease is always kept"
	noDowngrade = "no etcd can read the data, and the earlier release of Pontoon needs no preparation"
	timedWhole  = "requests are timed as a whole, see --warning-unary-request-duration"
	ownPace     = "old revisions are removed in the background at the engine's own pace"
)

// inertFlags are the flags of etcd 3.7 that have no effect here. The table is never changed.
var inertFlags = []inertFlag{
	{name: "snapshot-count", why: noSnapshots},
	{name: "snapshot-catchup-entries", why: noSnapshots},
	{name: "max-snapshots", why: noSnapshots},
	{name: "max-wals", why: noSnapshots},
	{name: "initial-election-tick-advance", boolean: true, why: "a group that has never had a leader elects one at once"},
	{name: "memory-mlock", boolean: true, why: noBbolt},
	{name: "backend-bbolt-freelist-type", why: noBbolt},
	{name: "backend-batch-interval", why: noBbolt},
	{name: "backend-batch-limit", why: noBbolt},
	{name: "bootstrap-defrag-threshold-megabytes", why: noBbolt},
	{name: "raft-read-timeout", why: "nodes keep long-lived streams, which count as dead after an election timeout"},
	{name: "raft-write-timeout", why: "nodes keep long-lived streams, which count as dead after an election timeout"},
	{name: "feature-gates", why: "etcd's feature gates switch code that is not here"},

	{name: "discovery", refuse: true, why: noDiscovery},
	{name: "discovery-token", refuse: true, why: noDiscovery},
	{name: "discovery-endpoints", refuse: true, why: noDiscovery},
	{name: "discovery-srv", refuse: true, why: noDiscovery},
	{name: "discovery-srv-name", why: noDiscovery},
	{name: "discovery-dial-timeout", why: noDiscovery},
	{name: "discovery-request-timeout", why: noDiscovery},
	{name: "discovery-keepalive-time", why: noDiscovery},
	{name: "discovery-keepalive-timeout", why: noDiscovery},
	{name: "discovery-insecure-transport", boolean: true, why: noDiscovery},
	{name: "discovery-insecure-skip-tls-verify", boolean: true, why: noDiscovery},
	{name: "discovery-cert", why: noDiscovery},
	{name: "discovery-key", why: noDiscovery},
	{name: "discovery-cacert", why: noDiscovery},
	{name: "discovery-user", why: noDiscovery},
	{name: "discovery-password", why: noDiscovery},
	{name: "discovery-fallback", silent: "exit", why: noDiscovery},
	{name: "discovery-proxy", why: noDiscovery},

	{name: "strict-reconfig-check", boolean: true, silent: "true", why: "changes that would cost a quorum are always refused"},
	{name: "pre-vote", boolean: true, silent: "true", why: "pre-vote is always on"},
	{name: "v2-deprecation", why: "there is no v2 store"},

	{name: "logger", silent: "zap", why: "zap is the only logger"},

	{name: "corrupt-check-time", why: isCompared},
	{name: "compact-hash-check-time", why: isCompared},
	// kubeadm sets this flag.
	{name: "experimental-initial-corrupt-check", boolean: true, silent: "true", why: isCompared},
	{name: "compaction-batch-limit", why: ownPace},
	{name: "compaction-sleep-interval", why: ownPace},
	{name: "warning-apply-duration", why: timedWhole},
	{name: "downgrade-check-time", why: noDowngrade},

	{name: "unsafe-no-fsync", boolean: true, silent: "false", why: "what is acknowledged is always synced"},

	// Flags of etcd 3.4 to 3.6, which guides and manifests still use.
	{name: "enable-v2", boolean: true, silent: "false", why: noV2},
	{name: "experimental-enable-v2v3", why: noV2},
	{name: "proxy", silent: "off", refuse: true, why: "a proxy for the v2 API is not supported; leave the flag out"},
	{name: "proxy-failure-wait", why: obsolete},
	{name: "proxy-refresh-interval", why: obsolete},
	{name: "proxy-dial-timeout", why: obsolete},
	{name: "proxy-write-timeout", why: obsolete},
	{name: "proxy-read-timeout", why: obsolete},
	{name: "debug", boolean: true, silent: "false", why: "use --log-level=debug"},
	{name: "log-package-levels", why: "use --log-level"},
	{name: "experimental-corrupt-check-time", why: isCompared},
	{name: "experimental-compact-hash-check-enabled", boolean: true, silent: "true", why: isCompared},
	{name: "experimental-compact-hash-check-time", why: isCompared},
	{name: "experimental-enable-lease-checkpoint", boolean: true, silent: "true", why: leaseTimes},
	{name: "experimental-enable-lease-checkpoint-persist", boolean: true, silent: "true", why: leaseTimes},
	{name: "experimental-compaction-batch-limit", why: ownPace},
	{name: "experimental-compaction-sleep-interval", why: ownPace},
	{name: "experimental-downgrade-check-time", why: noDowngrade},
	{name: "experimental-memory-mlock", boolean: true, why: noBbolt},
	{name: "experimental-txn-mode-write-with-shared-buffer", boolean: true, why: noBbolt},
	{name: "experimental-bootstrap-defrag-threshold-megabytes", why: noBbolt},
	{name: "experimental-stop-grpc-service-on-defrag", boolean: true, why: noBbolt},
	{name: "experimental-snapshot-catchup-entries", why: noSnapshots},
	{name: "experimental-warning-apply-duration", why: timedWhole},

	{name: "cluster-active-size", why: obsolete},
	{name: "cluster-remove-delay", why: obsolete},
	{name: "cluster-sync-interval", why: obsolete},
	{name: "config", why: obsolete},
	{name: "force", boolean: true, why: obsolete},
	{name: "max-result-buffer", why: obsolete},
	{name: "max-retry-attempts", why: obsolete},
	{name: "peer-heartbeat-interval", why: obsolete},
	{name: "peer-election-timeout", why: obsolete},
	{name: "retry-interval", why: obsolete},
	{name: "snapshot", boolean: true, why: obsolete},
}
