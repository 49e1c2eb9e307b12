package job

import (
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Inherit turns the settings of a cluster into those of one that is forced from it. The schedules stay. Requests do not,
// because one might supersede a backup that is newer than the data. The other arguments are for archive.Inherit.
func Inherit(settings map[string][]byte, disks []uint64, lastWrite ids.Revision) {
	for _, t := range Targets(settings) {
		delete(settings, requestPrefix+t.Location)
		st := Status{Last: t.Status.Last, Lost: t.Status.Lost, Yield: t.Status.Yield}
		if s := t.Schedule; s != nil {
			st.Yield = s.Every + st.Last.Took + min(s.Every, yieldMax)
		}
		settings[statusPrefix+t.Location] = encode(st)
	}
	archive.Inherit(settings, disks, lastWrite)
}

// yieldMax limits by how much a forced cluster delays its first scheduled backup.
const yieldMax = 5 * time.Minute

// yields reports whether a forced cluster still waits with its first backup. If the original cluster is running,
// as in a drill, its backup is due at the same moment, and has to come first in order to be noticed.
func (t *Target) yields(now time.Time) bool {
	if t.Status.Yield == 0 {
		return false
	}
	return !walltime.Elapsed(t.Status.Last.Time, now, t.Status.Yield)
}
