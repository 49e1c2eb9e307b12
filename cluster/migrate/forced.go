package migrate

import (
	"errors"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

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
