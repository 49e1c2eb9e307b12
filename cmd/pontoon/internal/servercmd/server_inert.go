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
	noBbolt     = "Pontoon does not use bbolt; tune the storage engine with the --engine-* flags"
	noSnapshots = "Raft logs are truncated as followers apply them, so there are no snapshot or WAL files to retain"
	noDiscovery = "discovery services are not supported; use --initial-cluster or --discovery-srv"
	obsolete    = "etcd has also removed this flag"
	isCompared  = "replica consistency is always checked in the background, at an automatic rate"
	noV2        = "the v2 API is not supported"
	noDowngrade = "etcd cannot read Pontoon's data, and a rollback to the previous Pontoon release needs no preparation"
	timedWhole  = "only whole requests are timed; see --warning-unary-request-duration"
	ownPace     = "compacted revisions are removed in the background, at an automatic rate"
)

// inertFlags are the flags of etcd 3.7 that have no effect here. The table is never changed.
var inertFlags = []inertFlag{
	{name: "snapshot-count", why: noSnapshots},
	{name: "snapshot-catchup-entries", why: noSnapshots},
	{name: "max-snapshots", why: noSnapshots},
	{name: "max-wals", why: noSnapshots},
	{name: "initial-election-tick-advance", boolean: true, why: "a new Raft group elects its first leader immediately"},
	{name: "memory-mlock", boolean: true, why: noBbolt},
	{name: "backend-bbolt-freelist-type", why: noBbolt},
	{name: "backend-batch-interval", why: noBbolt},
	{name: "backend-batch-limit", why: noBbolt},
	{name: "bootstrap-defrag-threshold-megabytes", why: noBbolt},
	{name: "raft-read-timeout", why: "peer streams are long-lived and time out after an election timeout"},
	{name: "raft-write-timeout", why: "peer streams are long-lived and time out after an election timeout"},

	{name: "discovery", refuse: true, why: noDiscovery},
	{name: "discovery-token", refuse: true, why: noDiscovery},
	{name: "discovery-endpoints", refuse: true, why: noDiscovery},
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

	{name: "strict-reconfig-check", boolean: true, silent: "true", why: "membership changes that would lose quorum are always rejected"},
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

	{name: "unsafe-no-fsync", boolean: true, silent: "false", why: "acknowledged writes are always synced to disk"},

	// Flags of etcd 3.4 to 3.6, which guides and manifests still use.
	{name: "enable-v2", boolean: true, silent: "false", why: noV2},
	{name: "experimental-enable-v2v3", why: noV2},
	{name: "proxy", silent: "off", refuse: true, why: "the v2 proxy is not supported; remove the flag"},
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
