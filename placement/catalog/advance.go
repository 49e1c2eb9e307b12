package catalog

import (
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Counters are the numbers in a catalog that must never repeat or decrease.
type Counters struct {
	Epoch     uint64
	Revision  ids.Revision // the sequencer's ceiling
	Floor     ids.Revision
	NextRange ids.RangeID
	Settings  uint64
}

// Counters returns the catalog's counters.
func (k *Catalog) Counters() Counters {
	return Counters{k.sequencer.Epoch, k.sequencer.Ceiling, k.floor, k.nextRange, k.settingsVersion}
}

// Advance raises the counters to at least the given values, ends the sequencer's epoch, and returns the
// changed records. It bypasses the log, so it is only for a stopped replica that becomes the group's only one.
func (k *Catalog) Advance(to Counters) []Record {
	if k.JumpIsDue() { // ending the epoch replaces the jump, and so must compact too
		to.Floor = max(to.Floor, to.Revision)
	}
	s := &k.sequencer
	s.Epoch, s.Ceiling, s.Released = max(s.Epoch, to.Epoch), max(s.Ceiling, to.Revision), true
	k.floor, k.nextRange = max(k.floor, to.Floor), max(k.nextRange, to.NextRange)
	k.settingsVersion = max(k.settingsVersion, to.Settings)
	if k.Has(FeatureTenants) { // nodes may have versions that this replica has missed
		k.floors.version += jump.Restore
		k.floors.reset = k.floors.version
	}
	return []Record{k.counters(), k.sequencerRecord()}
}
