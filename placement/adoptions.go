package placement

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// adoptions acts on the settings of pontoon adopt.
type adoptions struct {
	proposeAt time.Duration // when a higher ceiling may be proposed again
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
