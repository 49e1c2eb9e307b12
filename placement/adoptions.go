package placement

import (
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// adoptions acts on the settings of pontoon adopt.
type adoptions struct {
	version   uint64 // of the settings that closed is from
	closed    []*pontoonpb.SettingRecord
	proposeAt time.Duration // when a higher ceiling may be proposed again
}

// closedSpans returns the settings that every node's gate needs.
func (a *adoptions) closedSpans(k *catalog.Catalog) []*pontoonpb.SettingRecord {
	if a.version != k.SettingsVersion() {
		a.version, a.closed = k.SettingsVersion(), nil
		for name, value := range k.Settings() {
			if len(value) > 0 && strings.HasPrefix(name, gate.ClosedSetting) {
				a.closed = append(a.closed, &pontoonpb.SettingRecord{Name: name, Value: value})
			}
		}
	}
	return a.closed
}

// skipRevisions moves the sequencer to the minimum revision as a failover would: it raises the ceiling, and then begins
// a new epoch there. Automatic compaction relies on revisions being skipped only between epochs.
func (a *adoptions) skipRevisions(now time.Duration, k *catalog.Catalog, m *sequencer.Machine) []sequencer.Command {
	value, _ := k.Setting(gate.RevisionSetting)
	least := ids.Revision(gate.ParseRevision(value))
	switch epoch, counter, serving := m.Serving(); {
	case !serving || counter >= least:
	case k.Sequencer().Ceiling >= least:
		m.Release() // its command is dropped, because it would lower the ceiling again
		m.Resume()
	case now >= a.proposeAt:
		a.proposeAt = now + time.Second
		return []sequencer.Command{{Ceiling: &sequencer.Ceiling{Epoch: epoch, Ceiling: least}}}
	}
	return nil
}
