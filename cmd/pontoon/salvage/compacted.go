package salvage

import (
	"errors"
	"math"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// A compaction leaves no trace of a deletion. So where a branch has compacted, a lack of versions is no lack of writes.

// compactedUpTo returns the newest revision at which a replica may have had a write that is no longer visible.
func compactedUpTo(r *recovery.Replica) ids.Revision { return min(r.GCFloor, r.MaxRevision) }

// compactedSince reports whether a replica of the branch may have compacted a write from after the restore.
func (r restore) compactedSince(h *history, own *committedReplica, ran bool) (bool, error) {
	upTo, claimed := compactedUpTo(own.Replica), r.lastClaimed()
	if ran && claimed > 0 && upTo > claimed {
		if before, err := r.precedesCopy(upTo); !before || err != nil {
			return true, err
		}
	}
	if !ran && !r.mayHideRun() {
		return false, nil
	}
	// The claims cannot date the compaction, but the keys that are left can show a write.
	for _, witness := range r.witnesses() {
		for _, theirs := range witness.replicas {
			if changed, err := h.compactedChange(own.Replica, witness.copied, theirs.Desc.Span); changed || err != nil {
				return changed, err
			}
		}
	}
	return false, nil
}

// mayHideRun reports whether the old copy may have run although the marks do not show it, because the original has restarted too.
func (r restore) mayHideRun() bool {
	return r.old.marks.LastStart() > 1 && !r.old.marks.CopiedRunning(r.old.origin.Node, r.witness.marks)
}

// compactedChange reports whether a replica has deleted or overwritten a key, in its compacted history, that another
// directory still has in a span.
func (c *copied) compactedChange(r *recovery.Replica, other *copied, span ids.Span) (changed bool, err error) {
	upTo := compactedUpTo(r)
	if upTo <= 1 || !span.Overlaps(r.Desc.Span) {
		return false, nil
	}
	own, theirs := c.data.View(), other.data.View()
	defer own.Close()
	defer theirs.Close()
	const newest = math.MaxInt64 / 2
	var getErr error
	err = theirs.History(span.Intersect(r.Desc.Span), newest, newest, func(key []byte, v *storage.Version) bool {
		if v.Tombstone || v.Mod > upTo {
			return true
		}
		kept, live, err := own.Get(key, upTo, storage.ScanOptions{WithoutValue: true})
		changed, getErr = !live || kept.Mod > v.Mod, err
		return !changed && err == nil
	})
	return changed, errors.Join(err, getErr)
}
