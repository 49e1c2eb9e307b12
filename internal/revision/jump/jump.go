// Package jump defines the deliberate gaps in a cluster's revisions.
//
// A recovered cluster must continue above every revision that a client has seen. Its own data does not say how high
// that is: the lost cluster may have served for long afterwards, or have been recovered itself. So a recovery takes its
// revision from the clock. The line rises by perSecond revisions each second, and a cluster that averages fewer writes
// stays below it. Every later recovery therefore passes all its revisions, whichever backup it uses.
package jump

import "time"

const (
	// Adoption is the least headroom above the revision of an adoption's source: 115 days at 10,000 writes per second.
	Adoption = 100_000_000_000
	// Restore is what a recovery adds to the last known revision if it cannot use the line.
	Restore = 10 * Adoption
	// Rebuild is what a recovery adds to the generation and the term of a range.
	Rebuild = 1 << 20
)

const (
	lineStart = 1_704_067_200 // 2024-01-01 in Unix time
	perSecond = 100_000
	// lineMax keeps revisions below 10¹⁴, because Lua clients print only 14 digits. The line reaches it in 2055.
	lineMax = 100_000_000_000_000 - Restore
	// customaryBump is the bump that etcd's manual recommends.
	customaryBump = 1_000_000_000
)

// Past returns the revision at which a recovered cluster continues. last is the highest revision that its data knows.
func Past(last int64, now time.Time) int64 {
	line := (now.UnixMilli() - lineStart*1000) * (perSecond / 1000)
	if last < line && line <= lineMax {
		return line
	}
	return last + Restore
}

// MeansPast reports whether a --bump-revision stands for "past everything". Runbooks use such a round number because they
// do not know the right one. Added to a revision on the line, it would cross the line, and defeat the next recovery.
func MeansPast(bump uint64) bool { return customaryBump <= bump && bump <= Restore }

// LeastGap estimates how many revisions a recovery has skipped at least, between two revisions of a cluster. The first
// recovery skips far. Later ones start near the line, so they skip only the time since the previous one. That is usually
// still most of the distance, because clusters write far more slowly than the line rises.
func LeastGap(from, to int64) int64 {
	const secondsBetweenRecoveries = 10
	if from < Restore {
		return Restore / 2
	}
	return min(max((to-from)/2, secondsBetweenRecoveries*perSecond), Restore/2)
}

// Base returns the revision at which the copy of a source begins. It is rounded, so that later adoptions usually need
// no further jump.
func Base(source int64) int64 { return (source/Adoption + 2) * Adoption }

// BumpPast returns an exact bump that passes a revision above the line, whatever the age of the backup.
func BumpPast(revision int64) int64 { return ((revision+Adoption)/Restore + 1) * Restore }
