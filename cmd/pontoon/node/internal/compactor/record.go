package compactor

import (
	"encoding/json"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// The sightings outlive the process. Otherwise a node that restarts would count a gap of a million revisions as history, and
// one that restarts more often than the retention would never compact. Their ages are stored instead of their times, so neither
// a wrong clock nor an outage uses up the retention.

// Store is the node's engine.
type Store interface {
	GetNodeValue(name string) ([]byte, bool, error)
	SetNodeValue(name string, v []byte) error
	Ranges() ([]storage.RangeState, error)
}

// recordName is the node-local value with the sightings, as a JSON list of [epoch, revision, age in seconds].
// 0.9.0 ignores the ages, and omits them.
const recordName = "auto-compaction"

func (c *Compactor) save() error {
	c.saved = time.Now()
	record := make([][3]uint64, len(c.past))
	for i, s := range c.past {
		record[i] = [3]uint64{s.epoch, uint64(s.rev), uint64(c.saved.Sub(s.at) / time.Second)}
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
	var record [][3]uint64
	if err == nil && ok {
		err = json.Unmarshal(value, &record)
	}
	if err != nil {
		return err
	}
	var last sighting
	now := time.Now()
	for _, r := range record {
		last = sighting{at: now.Add(-time.Duration(r[2]) * time.Second), epoch: r[0], rev: ids.Revision(r[1])}
		c.past = append(c.past, last)
	}
	last.at = now
	states, err := c.cfg.Store.Ranges()
	for _, s := range states {
		last.rev = max(last.rev, s.Applied.MaxRevision)
	}
	if last.rev > 0 {
		c.past.note(last)
	}
	return err
}
