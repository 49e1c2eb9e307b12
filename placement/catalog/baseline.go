package catalog

// The baseline has the features of 0.8.0, except FeatureDiskChecks. Every peer that this release or the previous one
// accepts knows them, so a placement leader enables the missing ones before its first lease,
// and waits for no node. A leader of the previous release does not, so a node checks for them before it serves clients.
//
// Request paths therefore assume the baseline. Only the catalog, which must give old log entries their old results,
// and changes of the storage format ask for one of its features.
//
// Each release moves the features of the release before the previous one here, and deletes their other gates. A feature
// stays gated if it must not be enabled without the checks of finish-upgrade, such as FeatureDeletionReserve.

// The features of the baseline that are still asked for.
const (
	FeatureAuth            = "auth"
	FeatureHolds           = "holds"
	FeatureLearners        = "learners"
	FeatureRules           = "rules"
	FeatureManualPlacement = "manual-placement"
	FeatureViewer          = "viewer"
	FeatureNamespaces      = "namespaces"
	FeatureMemberList      = "member-list"
	FeatureTenants         = "tenants"
	FeatureSplitOnDemand   = "split-on-demand"
	FeatureDeletedTenants  = "deleted-tenants"
	FeatureSmallBlobs      = "small-blobs"
)

var baseline = []feature{
	{FeatureAuth, "users and roles"},
	{FeatureHolds, "history holds for backups"},
	{"leaders", "spreading leaders under load"},
	{FeatureLearners, "learners"},
	{"replaced", "all versions of a key that one transaction puts and deletes"},
	{"blob-files", "separate storage of large values"},
	{"early-entries", "writes in one round trip"},
	{"early-revoke", "faster lease revocation"},
	{"txn-batches", "batching of cross-range transactions"},
	{"lease-batches", "batching of lease grants and registrations"},
	{"lease-ranges", "splitting of lease ranges"},
	{"txn-short-lists", "smaller lock records"},
	{FeatureRules, "placement rules"},
	{FeatureManualPlacement, "pins, scattering, merges that move replicas and online label changes"},
	{FeatureViewer, "the viewer role"},
	{"lease-locks", "writes during the revocation of a large lease"},
	{"lease-checkpoints", "lease checkpoints"},
	{"lease-narrowing", "narrowing of leases to the ranges of their keys"},
	{"version-links", "faster garbage collection"},
	{"tenant-quotas", "read and connection quotas, and more than 1,000 quotas"},
	{FeatureNamespaces, "namespaces"},
	{"lease-owners", "lease owners and lease quotas"},
	{"fences", "being the source of pontoon adopt cut --stop-source"},
	{"txn-decisions", "cheaper cross-range transactions"},
	{FeatureMemberList, "member lists without polling"},
	{FeatureTenants, "tenants"},
	{"fencing-tokens", "fencing of stalled adopt commands"},
	{FeatureSplitOnDemand, "automatic range sizes"},
	{FeatureDeletedTenants, "rejection of deleted tenants' certificates"},
	{FeatureSmallBlobs, "cheaper overwrites of small values"},
}

// Baseline returns the names of the features that request paths assume.
func Baseline() []string { return namesOf(baseline) }

// HasBaseline reports whether all features of the baseline are in force.
func (k *Catalog) HasBaseline() bool { return len(lacking(k.inForce, Baseline())) == 0 }
