package problem

// root follows each step of a remedy that a user with the role pontoon:operator is denied.
const root = " (requires the root role)"

// These parts of remedies are also in other messages.
const (
	Restart  = "restart the unreachable nodes"
	MoreDisk = "free disk space, increase the disk size or --quota-backend-bytes, or add nodes"
	MeetRule = "add or label nodes, or change the rule with pontoon rule set"
	Salvage  = "stop all nodes and run `pontoon salvage --rewind` on all data directories"
	Replace  = "attach the member's newest disk, or replace the member: `etcdctl member remove`, `etcdctl member add`, " +
		"and a start with an empty --data-dir" + root
)

// The problems, in the order in which status lists them. Links are relative to docs/operate.
var (
	Split = declare("cluster-split", Severe, "The cluster has [split](troubleshooting.md#a-split-cluster) in two",
		"run pontoon cluster status on both sides, stop the one without your data, and rejoin its nodes with empty data directories")
	SplitRefuted     = Split.variant("stop NODE, save any writes that only it has, and replace it with an empty data directory")
	SplitUnconfirmed = Split.variant(
		"if that is a mistake, start the other nodes on this side; otherwise stop NODE and rejoin with an empty data directory")
	SplitByRecovery = Split.variant("run pontoon cluster status on NODE, decide which side to keep, and stop the other one")

	NoLeader = declare("no-placement-leader", Severe,
		"The responding node reaches [no sequencer](troubleshooting.md#no-sequencer), so its writes fail",
		"restart or reconnect the unreachable nodes")
	LeaderUnresponsive = declare("placement-leader-unresponsive", Severe,
		"The placement leader is reachable, but its status does not arrive: it is overloaded, or a link drops large packets",
		"if this persists, check its load, and whether the network drops large packets (MTU)")

	NoQuorum = declare("range-no-majority", Severe, "A range has [lost quorum](backup-and-disaster-recovery.md#quorum-loss)",
		Restart+" or, if they are permanently lost, run pontoon range recover"+root)
	NoQuorumForSpace = NoQuorum.variant("free disk space on the nodes that cannot catch up")
	Leaderless       = declare("range-no-leader", Severe, "A range has been [leaderless](troubleshooting.md#leaderless-ranges) for 5 s",
		"run pontoon range explain to find the cause")
	WatchStalled = declare("watch-stalled", Severe, "Watchers [wait for an unavailable range](troubleshooting.md#stalled-watchers)",
		"restore the range's quorum or the link to its leader, and the watchers resume without losing events")

	NodeFull = declare("node-full", Severe, "A node is [full](troubleshooting.md#a-full-node)",
		"increase its disk size or --quota-backend-bytes, or add nodes; or delete unneeded keys (see pontoon keys du) and then compact"+root)
	NodeFullWithoutData = NodeFull.variant("free disk space, or increase its disk size or --quota-backend-bytes")
	Inconsistent        = declare("replica-corrupt", Severe, "Replicas are [inconsistent](troubleshooting.md#inconsistent-replicas)",
		"run pontoon range check RANGE to check them again")

	NodeSilent     = declare("node-silent", Fault, "A node is unreachable", "restart the node")
	NodeFailsTLS   = NodeSilent.variant("check the peer certificates, CA files and clocks of both nodes")
	NodeRejected   = NodeSilent.variant("resolve the cause of the rejection")
	NodeNotStarted = declare("node-not-started", Fault, "A member has never started",
		"start it with --initial-cluster-state=existing or --join, or remove it with pontoon node decommission NODE --lost")
	NodeNotBootstrapped = NodeNotStarted.variant("start it with the same --initial-cluster")

	ReplicaNoSpace = declare("replica-no-space", Fault,
		"A replica [cannot catch up](troubleshooting.md#a-copy-that-does-not-end), because its snapshot does not fit on its disk",
		freeForSnapshot+"otherwise a range with quorum removes the replica after a minute, and adds it again where it fits")
	ReplicaNoSpacePaused = ReplicaNoSpace.variant(freeForSnapshot + resumeRepair)
	ReplicaNoSpaceNeeded = ReplicaNoSpace.variant(
		freeForSnapshot + "if that is impossible and no other voter can return, stop NODE and run pontoon range recover" + root)
	ReplicaStopped = declare("replica-stopped", Fault, "A replica has [stopped](troubleshooting.md#a-stopped-replica)",
		"see the node's log for the cause; a range with quorum replaces its replica automatically")
	ReplicaMissing = declare("replica-missing", Fault, "A live node lacks one of its replicas", "")

	LinkBroken = declare("link-broken", Severe, "A [link is broken](troubleshooting.md#a-broken-link). Clients notice only without a relay",
		"check firewalls and routes between the peer URLs of NODE and PEER")
	NodeSlow = declare("node-slow", Fault, "A node is [slow](troubleshooting.md#a-slow-node). Only its own clients notice",
		"check its CPU, memory, disk and network; it gets leaders again once it has recovered")

	FewReplicas    = declare("range-few-replicas", Fault, "A range is [under-replicated](troubleshooting.md#too-few-replicas)", "")
	RepairPaused   = FewReplicas.variant(resumeRepair)
	RepairExcluded = FewReplicas.variant("placement rules exclude the nodes that could host the missing replicas; " +
		"see pontoon rule list, and add or label nodes, or set the rule with --fallback")
	RepairNoHost = FewReplicas.variant(
		"no node can host the missing replicas; check pontoon node list for unreachable, drained or full nodes")
	ReplicaBehind    = declare("replica-behind", Fault, "A replica is lagging", "")
	NoMargin         = declare("no-node-may-fail", Fault, "One more failure would cost a range its quorum", Restart+", or add a node")
	NoMarginInRepair = NoMargin.variant("wait until all ranges have their replicas")

	RuleUnmet      = declare("rule-unmet", Fault, "A [placement rule](placement-rules.md) cannot be met", MeetRule)
	LearnerNoSpace = declare("learner-no-space", Fault, "A learner member has too little disk space or quota for its copy of the data",
		"enlarge its disk, raise its --quota-backend-bytes, or remove it with pontoon node decommission NODE")
	DiskFills   = declare("disk-fills", Fault, "A disk will be full within 3 days", "increase its disk size, or add nodes")
	NodeDrained = declare("node-drained", Fault, "A node has no leaders until you run `pontoon node undrain`",
		"run pontoon node undrain NODE to return it to service")

	Forked = declare("forked-history", Severe,
		"The cluster has continued from [an old copy of a disk](troubleshooting.md#a-forked-history), and may lack writes",
		"to keep the state that is being served, stop and replace the members that refuse it before you restart any other node; "+
			"if quorum is lost already, stop them, start the others, and run `pontoon range recover`"+root+
			". To keep their writes instead, stop all nodes and run `pontoon salvage` on their data directories only")
	RangeAhead = declare("range-ahead", Severe,
		"A range is ahead of the sequencer, as after a restore of [volume snapshots](backup-and-disaster-recovery.md#volume-snapshots)",
		"stop all nodes, and run pontoon salvage --rewind on all directories")
	OldDisk = declare("old-disk", Fault,
		"A node was started on [an old copy](troubleshooting.md#an-old-copy-of-a-disk) of its data directory", Replace)
	OldDiskOutage  = OldDisk.variant("start the missing nodes with their newest disks; or, as after a restore of volume snapshots, " + Salvage)
	RefusalPending = declare("refusal-pending", Fault,
		"A node waits for the member that has [refused its data directory](troubleshooting.md#an-old-copy-of-a-disk)",
		Replace+". Or give up the writes that only PEER has: keep it stopped, and on another node run "+
			"`pontoon node decommission PEER --lost`, or `pontoon range recover` if there is no quorum"+root)
	RefusalOutage = RefusalPending.variant(
		"this node reaches no peer while its data directory is refused: run `pontoon cluster status` on another node")
	NewAddress = declare("new-address", Fault,
		"A node waits for its [new peer address](scaling-and-membership.md#change-a-peer-address) to be admitted",
		"start any nodes that are down. Or make sure that the moved nodes no longer run at their old addresses, and restart "+
			"each with --moved-from set to its own old peer URL, and with the new URLs in --initial-cluster")

	ConnectionsExhausted = declare("connections-exhausted", Severe,
		"A node keeps closing new [client connections](troubleshooting.md#connections) for lack of file descriptors",
		"raise the open file limit (ulimit -n, LimitNOFILE), or find the client that leaks connections")
	StorageFailing = declare("storage-failing", Fault,
		"A node's flushes or compactions [keep failing](troubleshooting.md#problems-that-a-node-reports)",
		"check the disk, its free space, and the permissions of --data-dir")
	ReplicaUnreadable = declare("replica-unreadable", Fault,
		"A replica has a [corrupt block](troubleshooting.md#a-corrupt-table), and awaits its replacement",
		"it is replaced automatically if an intact replica is reachable; if this lasts, see the node's log")
	CopyStuck = declare("copy-stuck", Fault,
		"The [copy of a range](troubleshooting.md#a-copy-that-does-not-end) to a new or lagging replica cannot end",
		"see the logs of this node and of the range's leader, and check the link between them")
	CopyNoSpace   = CopyStuck.variant("free disk space on the node, or enlarge its disk")
	CopyOutpaced  = CopyStuck.variant("check the node's disk, CPUs and network, split the range, or write less until the copy has ended")
	CopyRestarted = CopyStuck.variant("free disk space on the node, raise its --snapshot-rate or the setting snapshotRate, " +
		"split the range, or write less until the copy has ended")

	CertificateExpired = declare("certificate-expired", Fault,
		"A [certificate or CA](troubleshooting.md#certificates) has expired or is not valid yet, so new connections fail", renew)
	CertificateEarly = CertificateExpired.variant("check the system clock")
	TLSFileInvalid   = declare("tls-file-invalid", Fault,
		"A [certificate, key, CA or CRL file](troubleshooting.md#certificates) is unusable, so a restart would fail",
		"correct the files before you restart the node")

	NoBaseline = declare("upgrade-not-finalized", Fault,
		"An upgraded node waits until an [earlier upgrade is finalized](rolling-upgrades-and-rollback.md#if-an-earlier-upgrade-is-not-finalized)",
		"keep it drained, and run `pontoon cluster finish-upgrade` with the --endpoints of the other nodes"+root+"; or roll it back")
	PlannerFailed = declare("planner-failed", Fault, "The planner hit an internal error. Repairs and rebalancing stop while it recurs",
		"undo the last change of settings, rules or labels, and save the output of pontoon debug bundle")
	SettingInvalid = declare("setting-invalid", Fault, "A stored setting, quota, rule or backup schedule is invalid, and is ignored",
		"set it again, or remove it with pontoon balance settings NAME=; for other settings, use pontoon cluster settings NAME="+root)

	BackupFailed = declare("backup-failed", Fault, "The last [backup](point-in-time-recovery.md#monitoring) failed or is incomplete",
		"fix the cause and wait for the retry, or remove the schedule with pontoon backup schedule LOCATION --off"+root)
	BackupIncomplete = BackupFailed.variant("run pontoon backup create again once all ranges have quorum" + root)
	BackupsLost      = BackupFailed.variant(
		"find out what removed them; to accept the loss, run pontoon backup create --accept-loss for this location" + root)
	BackupOverdue = declare("backup-overdue", Fault, "A scheduled backup makes no progress",
		"check that all nodes can write to the location, and the log of the sequencer's node")
	AdoptionBehind = declare("adoption-behind", Fault,
		"An [adoption](../deploy/adopting-etcd.md#standbys) has failed, has stalled, or is over a minute behind its source. "+
			"`pontoon adopt status` shows the same steps",
		"STEPS; pontoon adopt requires the root role")
	NodeStarting = declare("node-starting", Fault, "The responding node waits for its cluster, and serves no clients yet",
		"its log says what it is waiting for")
)

// The parts that several entries share.
const (
	resumeRepair    = "repair is paused; run pontoon balance resume"
	freeForSnapshot = "free at least SIZE on the disk of NODE, or enlarge it; "
	renew           = "replace it, which needs no restart"
)

// The warnings and the advice.
var (
	DomainFatal = declare("failure-domain-not-tolerated", Warning,
		"Quorum [depends on one zone](cluster-health.md#fault-tolerance) or other failure domain",
		"add nodes outside this LABEL, or lower the replicas or placementReplicas setting")
	DomainsTooFew    = DomainFatal.variant("add nodes in a third LABEL; to accept the risk, remove LABEL from the spreadBy setting")
	DomainLeaving    = DomainFatal.variant("add nodes in a third LABEL, or cancel the decommission with pontoon node undrain")
	DomainExcluded   = DomainFatal.variant("the rule for PREFIX has no eligible node in a third LABEL: " + MeetRule)
	DomainByRules    = DomainFatal.variant("pontoon rule list shows which keys depend on this LABEL: " + MeetRule)
	DomainUnreported = DomainFatal.variant("wait until all nodes have reported to the new placement leader")
	DomainMoving     = DomainFatal.variant("wait until rebalancing has finished")

	NodeLagging = declare("node-lagging", Warning, "A node responds slowly, but does not count as [slow](troubleshooting.md#a-slow-node) yet",
		"check its CPU, memory and network; pontoon node drain NODE moves its leaders away")
	NotReady = declare("not-ready", Warning,
		"A started node waits for its replicas or for a repair before it [reports that it is ready](cluster-health.md#readiness-after-a-start)",
		"do not stop another node until it is ready")
	TableCorrupt = declare("table-corrupt", Warning,
		"A node has found a [corrupt table](troubleshooting.md#a-corrupt-table) in the last 24 hours",
		"check the disk, and replace the node if it happens again")
	MemoryExhausted = declare("memory-exhausted", Warning,
		"A node has refused requests for lack of [memory](troubleshooting.md#memory) in the last 10 s, or clients wait for the memory of a paused watch",
		"find the client with `pontoon debug memory`, or raise --memory-limit")
	MemoryPaused = MemoryExhausted.variant(
		"find the client with `pontoon debug memory`, and resume or stop it; its watch is ended after 5 minutes")

	DiskNearlyFull = declare("disk-nearly-full", Warning,
		"A disk or `--quota-backend-bytes` is 85% used, or has less than `freeMin` free", MoreDisk)
	DiskShort = declare("disk-short-of-space", Warning, "A node [sheds replicas](rebalancing.md#disk-space)", MoreDisk)
	Shortfall = declare("replicas-do-not-fit", Warning,
		"A repair, decommission, rule or replication factor waits for disk space", MoreDisk)
	ShortfallLeaving = Shortfall.variant(MoreDisk + "; pontoon node undrain cancels a decommission")
	DeletionSpace    = declare("deletion-needs-space", Warning,
		"Other files have taken the space that [deleting a node's keys](troubleshooting.md#a-full-node) would need",
		"free SIZE on the disk first, or delete in small parts and compact after each"+root)
	UpgradeSpace = declare("upgrade-needs-space", Warning,
		"`finish-upgrade` waits until a node has the [space to delete its keys](rebalancing.md#disk-space)",
		"free that much, enlarge the disk, add nodes, or delete keys in small parts and compact after each"+root)
	FilesRetained = declare("deleted-files-retained", Warning,
		"A [snapshot of the file system](troubleshooting.md#a-full-node) keeps a node from freeing disk space",
		"remove the file system's snapshots of --data-dir, or hard links to its files")
	RuleDisplaced = declare("rule-displaced", Warning, "Replicas are on nodes that their rule excludes, because no eligible node accepts them",
		"bring these nodes back into service, or add an eligible node; see pontoon rule list")

	// QuotaFull is only a warning, because one tenant must not be able to make the cluster look unhealthy. It lists quotas by
	// their opaque IDs, which package api replaces for root.
	QuotaFull = declare("quota-full", Warning, "A [quota](quotas-and-rate-limits.md) rejects new keys or leases",
		"see pontoon quota list; raise the limit that was reached with pontoon tenant set or pontoon quota set"+root+
			", or reduce that usage (bytes include history until it is compacted)")
	TenantsUncompacted = declare("tenants-uncompacted", Warning, "There are [tenants](tenants.md#compaction), but automatic compaction is off",
		"set a retention, as with `pontoon cluster retention 10m`"+root)
	TenantDeleting = declare("tenant-deleting", Warning,
		"The [deletion of a tenant](tenants.md#delete-a-tenant) is in progress, or was interrupted",
		"unless `pontoon tenant delete` is still running, run it again"+root)

	ClockSkew = declare("clock-skew", Warning, "A node's [clock](troubleshooting.md#a-wrong-clock) is more than 10 s off",
		"synchronize the clocks, for example with NTP")
	// BackupStopped is only a warning, because a restore waits for a healthy status before it schedules backups.
	BackupStopped = declare("backup-stopped", Warning, "A restore has [stopped a backup schedule](point-in-time-recovery.md#stopped-schedules)",
		"schedule backups to a new location with pontoon backup schedule NEW-LOCATION, "+
			"or remove this schedule with pontoon backup schedule LOCATION --off"+root)
	BackupMisdated = declare("backup-misdated", Warning, "The last backup to a location is [dated in the future](troubleshooting.md#a-wrong-clock)",
		"check the clocks of the nodes, then run pontoon backup create"+root)
	CertificateExpiring = declare("certificate-expiring", Warning,
		"A [certificate or CA](troubleshooting.md#certificates) expires soon, or one that the node does not depend on has expired", renew)

	AddressUnreached = declare("address-unreached", Warning,
		"No peer has reached a node at its [new peer address](scaling-and-membership.md#a-wrong-peer-address)",
		"make that address lead to the node, or correct its --initial-advertise-peer-urls and restart it")
	AddressRegistered = AddressUnreached.variant(
		"restart the node so that it listens there, or correct the address with `etcdctl member update`" + root)
	LinkStalling = declare("link-stalling", Warning, "Connections between live nodes [keep stalling](troubleshooting.md#a-broken-link)",
		"check the network for packet loss, and whether it drops large packets (MTU)")
	MembersUnpublished = declare("members-unpublished", Warning,
		"A node cannot [tell Kubernetes](../deploy/kubernetes.md#which-pods-are-protected) which pods hold replicas",
		"let the pods reach the Kubernetes API with the chart's Role, or set the chart's value publishMembers.enabled to false "+
			"and delete the pods that wait to join")

	AuthDisabled = declare("auth-disabled", Warning,
		"A node is configured to [start with auth](../deploy/bootstrapping.md#start-with-auth-enabled), but its cluster has auth disabled",
		"add the users and run `etcdctl auth enable`"+root+"; or remove --initial-root-password-file, or the chart's value auth.enabled")

	AuditStopped = declare("audit-stopped", Warning, "A node cannot write its [audit log](audit-log.md)",
		"make DIRECTORY writable; the next record clears this warning")
	AuditOutputBlocked = AuditStopped.variant("check the log collector that reads the node's output; the audit files are not affected")
	AuditHandover      = declare("audit-handover-failing", Warning,
		"A decommission waits for a copy of the node's [audit files](audit-log.md#removed-nodes)",
		"start the leaving node if it is down; if all other disks are full, free some space or add a node; "+
			"or give up the records: stop the leaving node, and decommission it with --lost")
	LogBlocked = declare("log-blocked", Warning, "A node [cannot write its log](troubleshooting.md#a-blocked-log)",
		"check the program that reads it, or the disk of --log-outputs")

	LowFactor = declare("low-replication-factor", Advice,
		"A higher [replication factor](rebalancing.md#how-many-replicas) would tolerate more failures",
		"run `pontoon balance settings replicas=auto`")
	HistoryGrows = declare("history-grows", Advice,
		"History takes most of the space, no [retention](maintenance.md#compaction) is set, and nobody has compacted for a day",
		"set a retention, as with `pontoon cluster retention 1h`"+root)
	NoBackup = declare("no-recent-backup", Advice,
		"The cluster has data, but has made no [backup](point-in-time-recovery.md) or snapshot for a week",
		"schedule backups with `pontoon backup schedule LOCATION`"+root)
	ZoneUnlabeled = declare("preferred-zone-unusable", Advice,
		"No node of the [preferred zone](rebalancing.md#a-preferred-zone) can host the sequencer",
		"start nodes with this label, or change it with `pontoon balance settings preferredZone=`")
	ZoneUnhealthy = ZoneUnlabeled.variant("check `pontoon node list` for unreachable, drained or slow nodes and for learners")
	ZoneNoVoter   = ZoneUnlabeled.variant("move the sequencer to one of them with `etcdctl move-leader`")
)

// OutageRemedy returns what to do if ranges lack quorum because of a problem of this kind, or "" if the usual advice
// applies. A restart would not help a refused node, and a range recovery would combine disks from different moments.
func OutageRemedy(kind string) string {
	for _, k := range []*Kind{OldDiskOutage, Forked, RefusalOutage, NewAddress} {
		if k.Name == kind {
			return k.Remedy
		}
	}
	return ""
}
