package catalog

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// During a rolling upgrade, each node can still be rolled back. So until the operator runs `pontoon cluster
// finish-upgrade`, nothing may be stored that the earlier release cannot read or would treat differently. Anything that
// stores such data is gated as a feature:
//
//	features of this release are refused ──finish-upgrade──► nodes of earlier releases are refused
//
// The first leader of a new cluster puts all features of its release in force (IsNew).
//
// Nodes older than 0.8.0 are rejected as peers, but the features that they lack are still gated: after a full
// restart their logs have to apply with the same results, and an operator who attempts a rolling upgrade has to
// be able to go back.
//
// Decisions depend on the record of the features in force, and never on Node.Features: a replica of an
// earlier release drops that field, so replicas may differ there until the upgrade is finished.

// The features, by the names that nodes register. A name must never be changed or removed.
const (
	FeatureAuth     = "auth"
	FeatureHolds    = "holds"
	FeatureLeaders  = "leaders"
	FeatureLearners = "learners"
	FeatureReplaced = "replaced"

	FeatureBlobFiles    = "blob-files"
	FeatureEarlyEntries = "early-entries"
	FeatureEarlyRevoke  = "early-revoke"
	FeatureTxnBatches   = "txn-batches"

	FeatureLeaseBatches  = "lease-batches"
	FeatureLeaseRanges   = "lease-ranges"
	FeatureTxnShortLists = "txn-short-lists"

	FeatureRules           = "rules"
	FeatureManualPlacement = "manual-placement"

	FeatureViewer = "viewer"

	FeatureLeaseLocks       = "lease-locks"
	FeatureLeaseCheckpoints = "lease-checkpoints"

	FeatureLeaseNarrowing = "lease-narrowing"
	FeatureVersionLinks   = "version-links"

	FeatureTenantQuotas = "tenant-quotas"

	FeatureDiskChecks = "disk-checks"

	FeatureNamespaces  = "namespaces"
	FeatureLeaseOwners = "lease-owners"
	FeatureFences      = "fences"

	FeatureTxnDecisions = "txn-decisions"
	FeatureMemberList   = "member-list"
	FeatureTenants      = "tenants"

	FeatureFencingTokens = "fencing-tokens"

	FeatureSplitOnDemand  = "split-on-demand"
	FeatureDeletedTenants = "deleted-tenants"

	FeatureSmallBlobs = "small-blobs"

	FeatureStrictRules     = "strict-rules"
	FeatureRetiredNames    = "retired-names"
	FeatureDeletionReserve = "deletion-reserve"
	FeatureOperator        = "operator"

	FeatureReservedSequencer = "reserved-sequencer"
)

type feature struct {
	name string
	what string // description for operators
}

// features has everything that must wait for the end of an upgrade to this release.
var features = []feature{
	// An earlier release serves any client without checking its permissions. Its replicas of the catalog ignore the
	// command, and so diverge from the others. And it cannot open a data directory with a record of users or roles.
	{FeatureAuth, "users and roles"},
	// An earlier release opens a data directory with holds, but ignores their commands, and drops the holds when it
	// writes BookCounters. So its replicas would diverge, and after a leader change, history that a backup still needs
	// might be removed. Without holds, backups rely on Config.Retention.
	{FeatureHolds, "history holds for backups"},
	// An earlier release stores the setting that says whether leaders are spread, but ignores it: its nodes would move
	// the leaders back to the sequencer's node.
	{FeatureLeaders, "spreading leaders under load"},
	// An earlier release takes a learner for a full member, and gives it votes.
	{FeatureLearners, "learners"},
	// An earlier release cannot read the record of a version that has replaced another one of its revision.
	{FeatureReplaced, "all versions of a key that one transaction puts and deletes"},
	// An earlier release neither checks blob files nor frees their space, and refuses the format version.
	{FeatureBlobFiles, "separate storage of large values"},
	// An earlier release drops an append whose entries are not proven yet, and would get each entry only when it is
	// sent again.
	{FeatureEarlyEntries, "writes in one round trip"},
	// An earlier release shows a lease as alive until its record is dropped.
	{FeatureEarlyRevoke, "faster lease revocation"},
	// An earlier release would write all transactions of a batch at the revision of the first.
	{FeatureTxnBatches, "batching of cross-range transactions"},
	// An earlier release rejects the request.
	{FeatureLeaseBatches, "batching of lease grants and registrations"},
	// An earlier release cannot name lease ranges, and would merge them whatever the number of their leases.
	{FeatureLeaseRanges, "splitting of lease ranges"},
	// An earlier release expects each lock record to list all participants of its transaction.
	{FeatureTxnShortLists, "smaller lock records"},
	// A placement leader of an earlier release ignores rules, and would remove the replicas that they add.
	{FeatureRules, "placement rules"},
	// An earlier release drops the new fields of jobs, and would take a change of labels for one of the node's state.
	{FeatureManualPlacement, "pins, scattering, merges that move replicas and online label changes"},
	// A replica of an earlier release rejects the grant, and so would differ from the others.
	{FeatureViewer, "the viewer role"},
	// An earlier release cannot complete a large revocation if other keys of its span have newer versions.
	{FeatureLeaseLocks, "writes during the revocation of a large lease"},
	// An earlier release would renew a lease and leave its checkpoint, so the next leader would expire it early.
	{FeatureLeaseCheckpoints, "lease checkpoints"},
	// A range recovery by an earlier release finds leased keys through their registrations, which narrowing removes.
	{FeatureLeaseNarrowing, "narrowing of leases to the ranges of their keys"},
	// An earlier release cannot read a record that names its predecessor, and refuses the format version.
	{FeatureVersionLinks, "faster garbage collection"},
	// An earlier release would silently ignore them.
	{FeatureTenantQuotas, "read and connection quotas, and more than 1,000 quotas"},
	// 0.4.0 neither advances a disk's mark nor honors a refusal, and would serve from a replica whose table is damaged.
	{FeatureDiskChecks, "refusal of rolled-back and copied disks, and repair of damaged tables"},
	// 0.4.0 would serve a user's requests without adding its prefix.
	{FeatureNamespaces, "namespaces"},
	// 0.4.0 would drop a lease's owner, and ignore the quota.
	{FeatureLeaseOwners, "lease owners and lease quotas"},
	// 0.4.0 would accept writes to a prefix that has moved to another cluster.
	{FeatureFences, "being the source of pontoon adopt cut --stop-source"},
	// 0.5.0 cannot read outcomes in the catalog or staged values, and its sequencer would not check volatile locks.
	{FeatureTxnDecisions, "cheaper cross-range transactions"},
	// 0.5.0 passes on no member list, so the other nodes have to poll the catalog.
	{FeatureMemberList, "member lists without polling"},
	// 0.5.0 cannot read their records, and would show a tenant the history of its predecessor.
	{FeatureTenants, "tenants"},
	// A replica of 0.5.0 would apply a change of a setting that the others reject.
	{FeatureFencingTokens, "fencing of stalled adopt commands"},
	// 0.6.0 would split large ranges again, and may never finish copying or checking one.
	{FeatureSplitOnDemand, "automatic range sizes"},
	// 0.6.0 cannot read the record of deleted names, accepts their certificates, and infers differently when a tenant ends.
	{FeatureDeletedTenants, "rejection of deleted tenants' certificates"},
	// 0.7.0 can read such blob files, but would let their garbage fill a disk or a quota.
	{FeatureSmallBlobs, "cheaper overwrites of small values"},
	// A replica of 0.8.0 rejects the grant, and so would differ from the others.
	{FeatureOperator, "the operator role"},
	// 0.8.0 would put replicas on excluded nodes, and its replicas reject a batch of rules that has the field.
	{FeatureStrictRules, "placement rules that require or forbid labels without --fallback"},
	// 0.8.0 cannot read their records, and would give a retired name or prefix to another customer.
	{FeatureRetiredNames, "retiring the names and prefixes of deleted tenants"},
	// 0.8.0 may have left a node less free space than this reserve, and an upgrade must not make it full.
	{FeatureDeletionReserve, "a reserve of disk space for deleting all keys"},
	// A placement leader of 0.8.0 would ignore the reservation, and move the leaders back.
	{FeatureReservedSequencer, "reserving a node for the sequencer under load"},
}

// The following is not gated, so an earlier release may find it in its data and in messages:
//
//   - Quotas, schedules of backups and their requests are settings. An earlier release keeps all settings,
//     and does nothing with these. So its nodes do not enforce quotas, and make no backups.
//   - Jobs that move a replica are those of the earlier release.
//   - New fields of messages are ignored. Each has a meaning for 0, which is that of the earlier release. New
//     methods between nodes get an error, and every caller has another way.
//   - The audit log, and files of snapshots, are in directories of their own.

// Features returns the names of this release's features, for Node.Features.
func Features() []string {
	names := make([]string, len(features))
	for i, f := range features {
		names[i] = f.name
	}
	return names
}

// featureWords describes features for operators.
func featureWords(names []string) string {
	words := slices.Clone(names)
	for i, name := range names {
		if j := slices.IndexFunc(features, func(f feature) bool { return f.name == name }); j >= 0 {
			words[i] = features[j].what
		}
	}
	return strings.Join(words, ", ")
}

// lacking returns the features of want that are not in have.
func lacking(have, want []string) (out []string) {
	for _, name := range want {
		if !slices.Contains(have, name) {
			out = append(out, name)
		}
	}
	return out
}

// KnowsAll reports whether a node that has these features has all of this release.
func KnowsAll(have []string) bool { return len(lacking(have, Features())) == 0 }

// Unfinished returns, in words, the features of this release that are not in force. If there are any, an
// upgrade is not finished.
func (k *Catalog) Unfinished() (words []string) {
	for _, name := range lacking(k.inForce, Features()) {
		words = append(words, featureWords([]string{name}))
	}
	return words
}

// Has reports whether a feature is in force.
func (k *Catalog) Has(name string) bool { return slices.Contains(k.inForce, name) }

// InForce returns the names of the features that are in force.
func (k *Catalog) InForce() []string { return slices.Clone(k.inForce) }

// FirstOnDemand returns the first range ID that was allocated with FeatureSplitOnDemand in force, or 0. A split gives the
// new ID to the right half, so a range with a lower ID starts at a boundary of an import, a restore or an earlier release.
func (k *Catalog) FirstOnDemand() ids.RangeID { return k.firstOnDemand }

// needs returns an error if a feature is not in force.
func (k *Catalog) needs(name string) error {
	if k.Has(name) {
		return nil
	}
	return Unready(name)
}

// Unready returns the error for using a feature before the upgrade is finished.
func Unready(name string) error {
	return status.Errorf(codes.FailedPrecondition,
		"pontoon: not available until the cluster upgrade is finished: %s; upgrade all nodes, and then run "+
			"`pontoon cluster finish-upgrade`", featureWords([]string{name}))
}

// cannotRun returns why a node with the given features cannot be part of the cluster any more, or nil.
func (k *Catalog) cannotRun(n *Node) error {
	missing := lacking(n.Features, k.inForce)
	if len(missing) == 0 {
		return nil
	}
	return status.Errorf(
		codes.FailedPrecondition,
		"pontoon: the cluster upgrade is finished, and the release of node %v %s "+
			"is too old (it lacks %s): start the node with the same release as the others",
		n.ID,
		n.Name,
		featureWords(missing),
	)
}

// finishUpgrade puts features in force. The placement leader has seen that all nodes know them.
func (k *Catalog) finishUpgrade(names []string) (Result, []Record) {
	missing := lacking(k.inForce, names)
	if len(missing) == 0 {
		return Result{}, nil
	}
	k.inForce = append(slices.Clone(k.inForce), missing...)
	if slices.Contains(missing, FeatureSplitOnDemand) {
		k.firstOnDemand = k.nextRange
	}
	records := []Record{k.featureRecord()}
	if slices.Contains(missing, FeatureTenants) {
		for _, m := range k.auth.MigrateTenants() {
			records = append(records, authRecord(m))
		}
	}
	if slices.Contains(missing, FeatureDeletedTenants) {
		for _, m := range k.auth.MigrateDeletedNames() {
			records = append(records, authRecord(m))
		}
	}
	if slices.Contains(missing, FeatureRetiredNames) {
		for _, m := range k.auth.MigrateRetired() {
			records = append(records, authRecord(m))
		}
	}
	for _, n := range k.Nodes() {
		// Replicas of earlier releases dropped this field. Overwrite it, so that all replicas agree from here on.
		n.Features = slices.Clone(k.inForce)
		k.nodes[n.ID] = n
		records = append(records, nodeRecord(n))
	}
	return Result{}, records
}

// IsNew reports whether no node has ever been the sequencer. So no earlier release has run the cluster. If
// the cluster begins with an import, there was an epoch, but without a holder.
func (k *Catalog) IsNew() bool { return k.sequencer.Holder == 0 }

func (k *Catalog) featureRecord() Record {
	return record(kindFeatures, nil, &pontoonpb.FeatureState{InForce: k.inForce, FirstOnDemand: uint64(k.firstOnDemand)})
}

// errNewer is the error for data that needs features which this release does not have.
var errNewer = errors.New("written by a later release: start this node with that release")

// knowsAll returns an error if a feature is unknown to this release.
func knowsAll(names []string) error {
	if unknown := lacking(Features(), names); len(unknown) > 0 {
		return fmt.Errorf(
			"the cluster has finished its upgrade, and has features that this release lacks (%s): %w",
			strings.Join(unknown, ", "),
			errNewer,
		)
	}
	return nil
}
