package problem

// KindStarting says that the responding node waits for its cluster. Commands look for it when they get no response.
const KindStarting = "node-starting"

// The kinds that the identity check reports. They change the remedies of other problems.
const (
	KindOldDisk    = "old-disk"
	KindAwaited    = "refusal-pending"
	KindForked     = "forked-history"
	KindNewAddress = "new-address"
)

// The remedies for the findings of the identity check.
const (
	SalvageRemedy = "stop all nodes and run `pontoon salvage --rewind` on all data directories"
	ForkRemedy    = "to keep the state that is being served, stop and replace the members that refuse it before you restart any " +
		"other node; if quorum is lost already, stop them, start the others, and run `pontoon range recover`. To keep their " +
		"writes instead, stop all nodes and run `pontoon salvage` on their data directories only"
	MoveRemedy = "start any nodes that are down. Or make sure that the moved nodes no longer run at their old addresses, and restart " +
		"each with --moved-from set to its own old peer URL, and with the new URLs in --initial-cluster"
)

// OutageRemedy returns what to do if ranges lack quorum because of a problem of this kind, or "" if the usual advice
// applies. A restart would not help a refused node, and a range recovery would combine disks from different moments.
func OutageRemedy(kind string) string {
	switch kind {
	case KindOldDisk:
		return "start the missing nodes with their newest disks; or, as after a restore of volume snapshots, " + SalvageRemedy
	case KindForked:
		return ForkRemedy
	case KindAwaited:
		return "this node reaches no peer while its data directory is refused: run `pontoon cluster status` on another node"
	case KindNewAddress:
		return MoveRemedy
	}
	return ""
}

// KindNoSpace says that replicas cannot catch up for lack of disk space. pontoon range recover repeats its remedy.
const KindNoSpace = "replica-no-space"

// KindQuotaFull lists quotas by their opaque IDs, which package api replaces for root.
const KindQuotaFull = "quota-full"

// KindTenantDeleting says that a pontoon tenant delete is running, or was interrupted.
const KindTenantDeleting = "tenant-deleting"
