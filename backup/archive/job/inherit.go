package job

import (
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Inherit turns the settings of a cluster into those of one that is forced from it. The schedules stay, but their backups fail
// until an operator takes the location over. Requests do not stay, because one might make that decision. The other arguments
// are for archive.Inherit.
func Inherit(settings map[string][]byte, disks []uint64, lastWrite ids.Revision) {
	for _, t := range Targets(settings) {
		delete(settings, requestPrefix+t.Location)
		st := Status{Last: t.Status.Last, Lost: t.Status.Lost, Inherited: t.Schedule != nil || t.Status.Inherited}
		settings[statusPrefix+t.Location] = encode(st)
	}
	archive.Inherit(settings, disks, lastWrite)
}

// checkUnclaimed keeps a forced cluster out of a location to which the original cluster has yet to write its first backup. If the
// location has backups, their manifests show whose it is.
func (a *attempt) checkUnclaimed(refs []archive.Ref) error {
	if len(refs) == 0 && a.primary.Status.Inherited && !a.acceptsLoss() {
		return archive.ErrInherited
	}
	return nil
}
