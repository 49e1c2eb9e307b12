package salvage

import (
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// restore is a directory that is older than another one remembers. If it has run since, it has started a branch of the
// history, and its writes are of two kinds:
//
//	          copied       restored
//	──────────────┬───────────┄┄┄┄┄┄┄► the witness
//	before        └┄┄┄┄┄┄┄┄┄┄┄┬──────► the old copy, and the nodes that it has misled
//	                          since
//
// A rewind may drop the writes from before, like those of any volume snapshot. It must not drop those since.
type restore struct {
	old, witness *history
	all          []*history
	imagedIn     uint64 // the incarnation during or after which old was copied, or a later one
}

func findRestores(all []*history) (out []restore) {
	for _, old := range all {
		for _, witness := range all {
			if old.behind(witness.copied) {
				imagedIn := old.marks.CopiedIn(old.origin.Node, witness.marks)
				if old.refutedIn > 0 {
					imagedIn = min(imagedIn, old.refutedIn-1)
				}
				out = append(out, restore{old: old, witness: witness, all: all, imagedIn: imagedIn})
			}
		}
	}
	return out
}

// refuteClaims finds the starts of the old copy that have claimed a revision although they lack a write of the witness up
// to it. These have run after the restore. The marks do not show that if the original has used their numbers too.
func (r restore) refuteClaims() error {
	for _, theirs := range r.witness.replicas {
		w, key := theirs.last, []byte(theirs.last.Key)
		own := r.old.replicaOf(key)
		if w.Revision == 0 || own == nil {
			continue
		}
		found, err := own.find(r.old.data, w)
		if err != nil {
			return r.old.unusable(err)
		}
		if found != absent || !own.complete(key, w.Revision) {
			continue
		}
		covers := func(c claimfile.Claim) bool { return c.Revision >= w.Revision && c.Span.Contains(key) }
		for _, f := range r.old.recorded {
			earliest := r.old.refutedIn == 0 || f.Incarnation < r.old.refutedIn
			if earliest && slices.ContainsFunc(f.Claims, covers) {
				r.old.refutedIn = f.Incarnation
			}
		}
	}
	return nil
}

// branch returns the old copy, and the nodes that have accepted it since.
func (r restore) branch() []*history {
	branch := []*history{r.old}
	for _, h := range r.all {
		if h != r.old && r.old.misleads(h.copied, r.imagedIn) {
			branch = append(branch, h)
		}
	}
	return branch
}

// witnesses returns the directories that are from a later moment than the old copy.
func (r restore) witnesses() []*history {
	return slices.DeleteFunc(slices.Clone(r.all), func(h *history) bool { return !r.old.behind(h.copied) })
}

// contemporaries returns the other directories, including the old copy.
func (r restore) contemporaries() []*history {
	return slices.DeleteFunc(slices.Clone(r.all), func(h *history) bool { return r.old.behind(h.copied) })
}

// wroteSince reports whether a directory of the branch has taken a write since the restore. missed describes the
// witness's writes that it lacks.
func (r restore) wroteSince(h *history, missed difference) (bool, error) {
	// The marks show no run if the original has restarted more often than the copy. The claims do, if there are any.
	unclaimed := len(h.recorded) == 0 || len(r.witness.recorded) == 0
	missedUnclaimed := missed.lacking && unclaimed
	ran := r.old.ranOnCopy(r.witness) || missed.excluded || missedUnclaimed
	if r.changedUsers(h, ran) {
		return true, nil
	}
	for _, own := range h.replicas {
		if wrote, err := r.wroteKey(own, ran); wrote || err != nil {
			return wrote, err
		}
		if wrote, err := r.wroteUnseen(own, ran); wrote || err != nil {
			return wrote, err
		}
		if wrote, err := r.compactedSince(h, own, ran); wrote || err != nil {
			return wrote, err
		}
	}
	return false, nil
}

// changedUsers reports whether a directory has changed users, roles or tenants since the restore.
func (r restore) changedUsers(h *history, ran bool) bool {
	if h.users == nil {
		return false
	}
	own := h.users.committed
	if ran {
		own = h.users.logged
	}
	witnesses := slices.DeleteFunc(r.witnesses(), func(w *history) bool { return w.users == nil })
	if len(witnesses) == 0 { // these users are saved, but a rewind would omit the later tenants
		for _, t := range own.Since(0, false).Tenants {
			if r.served() && ids.Revision(t.Created) > r.lastClaimed() {
				return true
			}
		}
		return false
	}
	excluded := false
	for _, w := range witnesses {
		if includes(w.users.logged, own) || includes(w.users.committed, own) {
			return false
		}
		excluded = excluded || w.users.overtook(h.users)
	}
	return ran || excluded
}

// wroteKey reports whether a replica's newest write is from after the restore.
func (r restore) wroteKey(own *committedReplica, ran bool) (bool, error) {
	w := own.last
	if ran {
		w = own.lastLogged
	}
	if w.Revision == 0 {
		return false, nil
	}
	var lacking, excluded bool
	for _, witness := range r.witnesses() {
		theirs := witness.replicaOf([]byte(w.Key))
		if theirs == nil {
			continue
		}
		found, err := theirs.find(witness.data, w)
		lacksLastWrite := err == nil && found == absent && w == own.last
		if lacksLastWrite && !excluded {
			excluded, err = theirs.excludes(witness.data, own)
		}
		if err != nil {
			return false, witness.unusable(err)
		}
		if found == present || theirs.logged.Writes[w] {
			return false, nil
		}
		lacking = lacking || found == absent
	}
	if excluded {
		return true, nil
	}
	return r.followsRestore(w.Revision, ran && lacking)
}

// wroteUnseen is wroteKey for a newest revision that shows no version: that of a transaction which is committed but still
// holds its locks, or of a deletion that has been compacted or is only in the log.
func (r restore) wroteUnseen(own *committedReplica, ran bool) (bool, error) {
	rev, key := own.newestLogged(), own.Desc.Span.Start
	if rev <= max(own.lastLogged.Revision, 1) {
		return false, nil
	}
	lacking := false
	for _, witness := range r.witnesses() {
		// A range that has split or merged may have inherited the revision.
		theirs := witness.replicaOf(key)
		if theirs == nil || !theirs.Desc.Span.Covers(own.Desc.Span) || theirs.newestLogged() >= rev {
			continue
		}
		committed := rev <= max(own.MaxRevision, own.tail.Last)
		provablyAbsent := committed && theirs.complete(key, rev)
		if ran || provablyAbsent {
			lacking = true
		}
	}
	return r.followsRestore(rev, lacking)
}

// followsRestore dates a revision of the branch that no witness is known to have. Unless a witness is known to lack it,
// only the claims can tell: witnesses may have no replica of the range, or have compacted it.
func (r restore) followsRestore(rev ids.Revision, lacking bool) (bool, error) {
	unclaimed := r.served() && rev > r.lastClaimed()
	if !lacking && !unclaimed {
		return false, nil
	}
	before, err := r.precedesCopy(rev)
	return !before, err
}

// served reports whether the old copy has reached a sequencer since the restore.
func (r restore) served() bool {
	var epoch uint64
	for _, f := range r.old.recorded {
		if f.Incarnation > r.imagedIn {
			return true
		}
		epoch = f.LastEpoch
	}
	// Claims are not synced, so a power failure may have taken the later ones.
	newEpoch := func(h *history) bool { return h.users != nil && h.users.epoch > epoch }
	return r.old.ranOnCopy(r.witness) && slices.ContainsFunc(r.contemporaries(), newEpoch)
}

// lastClaimed returns the newest revision that the old copy had recorded when it was made. Writes of the last fraction of
// a second are above it.
func (r restore) lastClaimed() (rev ids.Revision) {
	for _, f := range r.old.recorded {
		if f.Incarnation > r.imagedIn {
			continue
		}
		for _, claim := range f.Claims {
			rev = max(rev, claim.Revision)
		}
	}
	return rev
}

const (
	// A sequencer that starts on a copy of a running node skips the revisions that were reserved, normally at least 500.
	// That leaves an empty window of this size, however the windows are aligned.
	skipWindow = 200
	// unclaimedMax is more revisions than a cluster issues between two claims.
	unclaimedMax = 1 << 20
)

// precedesCopy reports whether a revision was issued before a running node was copied. The snapshots of busy nodes are
// never simultaneous, so a witness may lack such a write although nothing has forked.
func (r restore) precedesCopy(rev ids.Revision) (bool, error) {
	from := r.lastClaimed()
	if !r.old.marks.CopiedRunning(r.old.origin.Node, r.witness.marks) || rev-from > unclaimedMax {
		return false, nil
	}
	for ; from+skipWindow < rev; from += skipWindow {
		if used, err := r.usedRevisions(from, from+skipWindow); !used || err != nil {
			return false, err
		}
	}
	return true, nil
}

// usedRevisions reports whether any directory but the witnesses has a write in (from, to].
func (r restore) usedRevisions(from, to ids.Revision) (bool, error) {
	for _, h := range r.contemporaries() {
		if len(h.damage) > 0 {
			continue
		}
		found, err := h.hasWriteIn(from, to)
		if err != nil {
			return false, h.unusable(err)
		}
		if found {
			return true, nil
		}
	}
	return false, nil
}
