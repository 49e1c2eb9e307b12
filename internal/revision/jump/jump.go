// Package jump defines the deliberate gaps in a cluster's revisions. They depend on each other: a restore must pass
// all revisions that clients have seen since the backup, including those after an adoption's jump.
package jump

const (
	// Adoption is the least headroom above the revision of an adoption's source: 115 days at 10,000 writes per second.
	Adoption = 100_000_000_000
	// Restore is what a restore, a salvage or a recovery of the placement group adds to the last known revision.
	Restore = 10 * Adoption
	// Rebuild is what a recovery adds to the generation and the term of a range.
	Rebuild = 1 << 20
)

// Base returns the revision at which the copy of a source begins. It is rounded, so that later adoptions usually need
// no further jump.
func Base(source int64) int64 { return (source/Adoption + 2) * Adoption }

// BumpPast returns the bump that a restore needs in order to pass a revision, whatever the age of its backup. It
// exceeds Restore only if the revision results from other restores, or from a chain of adoptions.
func BumpPast(revision int64) int64 { return ((revision+Adoption)/Restore + 1) * Restore }
