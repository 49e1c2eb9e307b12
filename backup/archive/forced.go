package archive

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A cluster that is forced from one member continues the backups of its predecessor, with a new chain: it has none of the
// predecessor's tokens as its own. But the predecessor may have gone further, or may still be running, as in a drill. The
// new chain would then hide its backups from restores of the latest state, and lock it out of the location. The location
// cannot show that the predecessor is gone, because an idle cluster writes nothing. So only an operator hands it over.

// predecessorSetting holds a predecessor as JSON.
const predecessorSetting = "backup/predecessor"

// predecessor is what a forced cluster knows of the cluster that it was forced from. The zero value means no predecessor.
type predecessor struct {
	Origins []string `json:"origins"` // as in evidence, of this predecessor and its own
	Tokens  []string `json:"tokens"`  // of the last backups that the surviving member had heard of
	// LastWrite is the revision of the newest write that the forced cluster has kept.
	LastWrite ids.Revision `json:"lastWrite"`
}

// predecessorListMax bounds the lists of a cluster that is forced again and again.
const predecessorListMax = 4096

func readPredecessor(settings map[string][]byte) (p predecessor) {
	_ = json.Unmarshal(settings[predecessorSetting], &p) // without it, the predecessor's backups are another cluster's
	return p
}

// Inherit turns a cluster's evidence in settings into that of a cluster that is forced from it. disks are as for Witness.
func Inherit(settings map[string][]byte, disks []uint64, lastWrite ids.Revision) {
	p := readPredecessor(settings)
	p.Origins = append(originsOf(disks), p.Origins...)
	p.LastWrite = lastWrite
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if strings.HasPrefix(name, tokenSettingPrefix) {
			p.Tokens = append(strings.Fields(string(settings[name])), p.Tokens...)
			delete(settings, name)
		}
	}
	p.Origins = p.Origins[:min(len(p.Origins), predecessorListMax)]
	p.Tokens = p.Tokens[:min(len(p.Tokens), predecessorListMax)]
	settings[predecessorSetting], _ = json.Marshal(p) // strings and numbers cannot fail
}

// NewerError says that a forced cluster has found a backup that is newer than its data.
type NewerError struct{ Revision ids.Revision }

func (e *NewerError) Error() string {
	return fmt.Sprintf("the backup of revision %d is newer than the data from which this cluster was forced. If the original "+
		"cluster is still running, remove the schedule here with pontoon backup schedule LOCATION --off. Otherwise restore that backup, "+
		"or supersede it with pontoon backup create LOCATION --accept-loss", e.Revision)
}

// ErrInherited says that a forced cluster has not taken over a location from its predecessor.
var ErrInherited = errors.New("this cluster was forced from one that may still be running, and a backup would lock that one " +
	"out of the location. If the original cluster is gone, run pontoon backup create LOCATION --accept-loss. In a drill, " +
	"remove the schedule here with pontoon backup schedule LOCATION --off, and use another location")

// wrote reports whether a manifest is the predecessor's.
func (p *predecessor) wrote(m *Manifest) bool { return slices.Contains(p.Origins, m.Origin) }

// outran reports whether the predecessor made a backup that the forced cluster has not heard of, or whose writes it lacks.
func (p *predecessor) outran(m *Manifest) bool {
	return p.wrote(m) && (!slices.Contains(p.Tokens, m.Token) || m.lastWrite() > p.LastWrite)
}

func (m *Manifest) lastWrite() ids.Revision { return cmp.Or(m.LastWrite, m.Revision) }

// lastWrite returns the value of Manifest.LastWrite.
func (r *run) lastWrite() ids.Revision {
	last := ids.Revision(1) // that of an empty store
	if r.at.base != nil {
		last = r.at.base.lastWrite()
	}
	for _, p := range r.Pieces {
		if p.Name != "" {
			last = max(last, cmp.Or(p.LastWrite, r.Revision))
		}
	}
	return last
}
