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
	ForkRemedy    = "stop all nodes and run `pontoon salvage` on the data directories that have the writes you need; or, to keep " +
		"the state that is being served, replace the members that refuse it"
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
	case KindNewAddress:
		return MoveRemedy
	}
	return ""
}
