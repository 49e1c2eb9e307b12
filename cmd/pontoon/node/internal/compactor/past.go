package compactor

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// past is a node's record of how revisions have advanced since the last compaction, in order of time. It does not depend on the
// retention. Whatever it lacks after its first sighting only makes it keep more history.
type past []sighting

// sighting is a revision that was current at some moment, in an epoch of the sequencer. Revisions may be
// skipped between epochs.
type sighting struct {
	at    time.Time
	epoch uint64
	rev   ids.Revision
}

const (
	// precision is the inverse of the relative error in the age of a revision. A month then takes about 1,500 sightings.
	precision = 100
	// sightingsMax is reached only after thousands of failovers without a compaction.
	sightingsMax = 8000
)

// note adds a sighting, and drops those that are close to their neighbors, given their age.
func (p *past) note(s sighting) {
	// If revisions have gone back, as after a loss of writes, they are given out again, and their old ages are wrong.
	*p = slices.DeleteFunc(*p, func(old sighting) bool { return old.rev > s.rev })
	if n := len(*p); n > 0 && (*p)[n-1].epoch == s.epoch && (*p)[n-1].rev == s.rev {
		return
	}
	all := append(*p, s)
	kept := all[:1]
	for i := 1; i < len(all)-1; i++ {
		before, after := kept[len(kept)-1], all[i+1]
		boundsEpoch := (all[i].epoch == before.epoch) != (all[i].epoch == after.epoch)
		if boundsEpoch || after.at.Sub(before.at) > s.at.Sub(after.at)/precision {
			kept = append(kept, all[i])
		}
	}
	if len(all) > 1 {
		kept = append(kept, s)
	}
	if len(kept) > sightingsMax {
		kept = slices.Delete(kept, 1, 2)
	}
	*p = kept
}

// forget drops the sightings that a compaction has made useless. The last one at or below it bounds the revisions that follow.
func (p *past) forget(floor ids.Revision) {
	for len(*p) > 1 && (*p)[1].rev <= floor {
		*p = (*p)[1:]
	}
}

// expired returns the newest revision at which a retention allows a compaction, or 0. p must not be empty.
func (p past) expired(keep setting.RetentionPolicy, now time.Time) ids.Revision {
	if keep.Off() {
		return 0
	}
	if keep.Revisions > 0 {
		return p.beyond(keep.Revisions)
	}
	for _, s := range slices.Backward(p) {
		if now.Sub(s.at) >= keep.Period {
			return s.rev
		}
	}
	return 0
}

// beyond returns the revision that is followed by keep newer ones, or 0 if there is none. Skipped revisions
// do not count. Those before the first sighting are taken as consecutive, as etcd takes all.
func (p past) beyond(keep int64) ids.Revision {
	for i := len(p) - 1; i > 0; i-- {
		from, to := p[i-1], p[i]
		if from.epoch != to.epoch {
			continue
		}
		n := int64(to.rev - from.rev)
		if n >= keep {
			return to.rev - ids.Revision(keep)
		}
		keep -= n
	}
	return max(p[0].rev-ids.Revision(keep), 0)
}
