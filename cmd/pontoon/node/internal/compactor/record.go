package compactor

import (
	"encoding/json"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// In revision mode the sightings outlive the process. Otherwise a node that restarts would not know which of the
// earlier revisions exist, and would either never compact them or count a gap of a million as history.

// Store is the node's engine.
type Store interface {
	GetNodeValue(name string) ([]byte, bool, error)
	SetNodeValue(name string, v []byte) error
	Ranges() ([]storage.RangeState, error)
}

// recordName is the node-local value with the sightings, as a JSON list of [epoch, revision].
const recordName = "auto-compaction"

func (c *Compactor) save() error {
	record := make([][2]uint64, len(c.past.seen))
	for i, s := range c.past.seen {
		record[i] = [2]uint64{s.epoch, uint64(s.rev)}
	}
	value, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return c.cfg.Store.SetNodeValue(recordName, value)
}

// load reads the sightings, and ends their last epoch at the newest revision on the disk. That is where the
// previous process stopped, and it is before any gap that the restart itself has caused.
func (c *Compactor) load() error {
	value, ok, err := c.cfg.Store.GetNodeValue(recordName)
	var record [][2]uint64
	if err == nil && ok {
		err = json.Unmarshal(value, &record)
	}
	if err != nil {
		return err
	}
	var last sighting
	for _, r := range record {
		last = sighting{epoch: r[0], rev: ids.Revision(r[1])}
		c.past.seen = append(c.past.seen, last)
	}
	states, err := c.cfg.Store.Ranges()
	for _, s := range states {
		last.rev = max(last.rev, s.Applied.MaxRevision)
	}
	if last.rev > 0 {
		c.past.note(last)
	}
	return err
}
