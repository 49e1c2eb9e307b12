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
// The features of the release before the previous one are the baseline (baseline.go), which request paths assume.
//
// Decisions depend on the record of the features in force, and never on Node.Features: a replica of an
// earlier release drops that field, so replicas may differ there until the upgrade is finished.

// PreviousRelease is the only release to which a node can be rolled back.
const PreviousRelease = "0.9.0"

// The features, by the names that nodes register. A name must never be changed or removed.
const (
	FeatureDiskChecks = "disk-checks"

	FeatureStrictRules       = "strict-rules"
	FeatureRetiredNames      = "retired-names"
	FeatureDeletionReserve   = "deletion-reserve"
	FeatureOperator          = "operator"
	FeatureReservedSequencer = "reserved-sequencer"

	FeatureConditionalStates = "conditional-states"

	FeatureDeletedHistory  = "deleted-history"
	FeatureRetention       = "retention"
	FeatureSealedManifests = "sealed-manifests"
	FeatureEndedLeases     = "ended-leases"
	FeatureClosedTenants   = "closed-tenants"
	FeatureTenantIdentity  = "tenant-identity"
	FeatureForwardedReads  = "forwarded-reads"
	FeatureLinkedKeys      = "linked-keys"
)

type feature struct {
	name string
	what string // description for operators
}

// gated has the features that wait for the end of an upgrade.
var gated = []feature{
	// This one is older than the baseline, but is also evidence: it shows that an operator has seen every node run with
	// marks, which 0.4.0 did not write. Without it, salvage allows for restored disks that no mark reveals.
	{FeatureDiskChecks, "refusal of rolled-back and copied disks, and repair of damaged tables"},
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
	// A replica of 0.9.0 would let the recorded deletion decrease, and its HashKV would not match the backups.
	{FeatureDeletedHistory, "backups without the history of deleted tenants"},
	// A node of 0.9.0 would compact by its flags.
	{FeatureRetention, "the retention as a cluster setting"},
	// 0.9.0 cannot read such a manifest.
	{FeatureSealedManifests, "encrypted backups whose manifests name no keys or tenants"},
	// A replica of 0.9.0 rejects the command, and so would differ from the others.
	{FeatureConditionalStates, "changing the states of several nodes in one step"},
	// A replica of 0.9.0 would neither keep nor remove these records.
	{FeatureEndedLeases, "the TTLs of revoked leases in backups"},
	// A replica of 0.9.0 rejects the reservation of a prefix, and so would differ from the others.
	{FeatureClosedTenants, "checking a new tenant's prefix against writes in flight"},
	// A node of 0.9.0 cannot confirm the tenant, which would stop a standby that relies on that.
	{FeatureTenantIdentity, "standbys that notice the deletion of their tenant without the root role"},
	// A leader of 0.9.0 would take locks for such a transaction.
	{FeatureForwardedReads, "forwarding read-only transactions to their range's leader"},
	// A placement leader of 0.9.0 would split such a range again, and its nodes send no samples.
	{FeatureLinkedKeys, "keeping keys that Txns link in one range"},
}

// features has all features of this release.
var features = slices.Concat(baseline, gated)

// Features returns the names of this release's features, for Node.Features.
func Features() []string { return namesOf(features) }

func namesOf(list []feature) []string {
	names := make([]string, len(list))
	for i, f := range list {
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
