package migrate

import (
	"errors"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// lastWriteOf returns a revision up to which a member's snapshot has the writes of its cluster. The snapshot's own revision
// does not tell, because it skips ahead. So does its floor after a rewind.
func lastWriteOf(s *backup.Snapshot) ids.Revision {
	last := max(s.LastWrite, 1)
	if s.Floor < s.Revision {
		last = max(last, s.Floor)
	}
	return last
}

// withSettings is a source with other settings.
type withSettings struct {
	restore.Source
	settings map[string][]byte
}

// Header implements restore.Source.
func (s withSettings) Header() restore.Header {
	h := s.Source.Header()
	h.Settings = s.settings
	return h
}

// keepSettings gives the snapshot of a stopped node all settings of its cluster, of which a file has only some.
func (d *DataDir) keepSettings(from restore.Source, lastWrite ids.Revision) (restore.Source, error) {
	e, err := storage.Open(storage.Config{
		Dir: filepath.Join(d.DataDir, PlacementDir), CacheBytes: importCacheBytes, KeepGarbage: true, Logger: d.Logger,
	})
	if err != nil {
		return nil, err
	}
	k, _, err := recovery.ReadCatalog(e)
	if err = errors.Join(err, e.Close()); err != nil {
		return nil, err
	}
	return withSettings{from, d.ForcedSettings(k, lastWrite)}, nil
}
