package adoptions

import (
	"bytes"
	"context"
	"maps"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Restore derives the closed prefixes of a new cluster from the records among its keys. Saved settings would not do:
// snapshots have none, and those of a backup can be from another moment than the keys.
type Restore struct {
	from   restore.Source
	newest map[string]*mvccpb.KeyValue
}

// NewRestore also returns the source that the restore must read in place of from.
func NewRestore(from restore.Source) (*Restore, restore.Source) {
	r := &Restore{from: from, newest: map[string]*mvccpb.KeyValue{}}
	if _, indexed := from.(restore.Indexed); indexed {
		return r, from
	}
	return r, tee{from, r}
}

// tee saves a pass over a source that can be read only as a whole, and perhaps only once.
type tee struct {
	restore.Source
	to *Restore
}

func (t tee) Versions(ctx context.Context, fn func(*restore.Version) error) error {
	return t.Source.Versions(ctx, func(v *restore.Version) error { t.to.note(v); return fn(v) })
}

func (r *Restore) note(v *restore.Version) {
	if bytes.HasPrefix(v.Key, []byte(adopt.RecordPrefix)) && int64(v.Mod) > r.newest[string(v.Key)].GetModRevision() {
		r.newest[string(v.Key)] = &mvccpb.KeyValue{Key: bytes.Clone(v.Key), Value: bytes.Clone(v.Value), ModRevision: int64(v.Mod)}
	}
}

// Settings returns the source's settings with the derived ones, once the restore has read the source.
func (r *Restore) Settings(ctx context.Context, tempDir string) (map[string][]byte, error) {
	if from, ok := r.from.(restore.Indexed); ok {
		keys := gate.Prefix(adopt.RecordPrefix)
		span := ids.Span{Start: ids.UserKey(keys.Start), End: ids.UserKey(keys.End)}
		if err := from.Read(ctx, span, tempDir, func(v *restore.Version) error { r.note(v); return nil }); err != nil {
			return nil, err
		}
	}
	settings := map[string][]byte{}
	maps.Copy(settings, r.from.Header().Settings)
	for _, kv := range r.newest {
		if rec, ok := decode(kv); ok { // a deletion has no value
			if name, value := rec.ClosedSetting(); value != nil {
				settings[name] = value
			}
			name, value := rec.PartialSetting()
			delete(settings, name)
			if value != nil {
				settings[name] = value
			}
		}
	}
	return settings, nil
}
