package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/storage/lineage"
)

// Load fills a new engine with the data of many ranges. The data come in order and go into tables:
//
//	NewLoad ──► AddVersion, AddSystem, AddKeyed … ──► Ingest ──► Finish
//
// The directory is marked as being created until Finish has returned. If the process ends before that, the
// next Open or NewLoad starts again with an empty directory.
type Load struct {
	e     *Engine
	dir   string
	paths []string
	open  map[byte]*loadTable // by class, or kind of state by user key: they are filled at the same time
	key   []byte
	last  loadVersion
	done  bool
}

// loadVersion is the version that was added last. It is written when the next one comes, or at the end,
// because versions that it has replaced may follow.
type loadVersion struct {
	Version         // with a value of its own
	key      []byte // empty: there is none
	replaced []byte
	record   []byte
}

// loadTable is a table that grows.
type loadTable struct {
	w    *sstable.Writer
	last []byte // key
}

// NewLoad creates an engine in cfg.Dir, which must be empty or left over from a Load that did not finish.
func NewLoad(cfg Config) (*Load, error) {
	cfg.loading = true
	e, err := Open(cfg)
	if err != nil {
		return nil, err
	}
	l := &Load{e: e, dir: e.importRoot(), open: map[byte]*loadTable{}}
	if _, err := e.fs.Stat(e.fs.PathJoin(e.dir, CreatingName)); err != nil {
		err = fmt.Errorf("storage: data directory %s already has an engine", e.dir)
		return nil, errors.Join(err, e.Close())
	}
	if err := e.fs.MkdirAll(l.dir, 0o700); err != nil {
		return nil, errors.Join(e.wrap(err), e.Close())
	}
	return l, nil
}

// AddVersion adds a version. Keys must come in order, and the versions of a key from new to old. Neither key
// nor version is kept.
func (l *Load) AddVersion(key []byte, v *Version) error {
	if v.Replaced {
		l.last.replaced = appendReplaced(l.last.replaced, v)
		return nil
	}
	if err := l.writeLast(); err != nil {
		return err
	}
	value := l.last.Value[:0]
	if !v.Tombstone {
		value = append(value, v.Value...)
	}
	l.last.Version, l.last.Value = *v, value
	l.last.Lineage = lineage.Info{} // it describes the records of another engine
	l.last.key = appendVersionKey(l.last.key[:0], key, v.Mod)
	return nil
}

func (l *Load) writeLast() error {
	o := &l.last
	if len(o.key) == 0 {
		return nil
	}
	o.record = append(appendVersionHeader(o.record[:0], &o.Version, o.replaced), o.Value...)
	err := l.add(classUser, o.key, o.record)
	o.key, o.replaced = o.key[:0], o.replaced[:0]
	return err
}

// AddSystem adds a system key. They must come in order.
func (l *Load) AddSystem(key, value []byte) error {
	l.key = appendPrefix(l.key[:0], key)
	return l.add(classSystem, l.key, value)
}

// AddKeyed adds state by user key. What is of one kind must come in order of key and suffix.
func (l *Load) AddKeyed(kind byte, key, suffix, value []byte) error {
	l.key = appendKeyedKey(l.key[:0], kind, key, suffix)
	return l.add(classKeyed+kind, l.key, value)
}

func (l *Load) add(into byte, key, value []byte) error {
	t := l.open[into]
	if t != nil && t.w.Raw().EstimatedSize() > l.e.ingestTableBytes() && !samePrefix(t.last, key) {
		if err := l.closeTable(into); err != nil {
			return err
		}
		t = nil
	}
	if t == nil {
		path := l.e.fs.PathJoin(l.dir, fmt.Sprintf("%06d.sst", len(l.paths)))
		f, err := l.e.fs.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return l.e.wrap(err)
		}
		l.paths = append(l.paths, path)
		o := optionsOf(l.e).MakeWriterOptions(lastLevel, l.e.db.TableFormat())
		t = &loadTable{w: sstable.NewWriter(objstorageprovider.NewFileWritable(f), o)}
		l.open[into] = t
	}
	t.last = append(t.last[:0], key...)
	return l.e.wrap(t.w.Set(key, value))
}

// samePrefix reports whether two engine keys are versions of one key.
func samePrefix(a, b []byte) bool {
	ka, _, _ := splitVersionKey(a)
	kb, _, _ := splitVersionKey(b)
	return ka != nil && bytes.Equal(ka, kb)
}

func (l *Load) closeTable(of byte) error {
	t := l.open[of]
	delete(l.open, of)
	return l.e.wrap(t.w.Close())
}

// Ingest makes what was added readable in a view, which must be closed before Finish. Nothing can be added
// any more.
func (l *Load) Ingest() (*View, error) {
	if err := l.writeLast(); err != nil {
		return nil, err
	}
	for of := range l.open {
		if err := l.closeTable(of); err != nil {
			return nil, err
		}
	}
	if len(l.paths) > 0 {
		err := l.e.guard(func() error { return l.e.db.Ingest(context.Background(), l.paths) })
		if err != nil {
			return nil, err
		}
	}
	return l.e.View(), nil
}

// Finish creates the ranges, and stores values of the node's own metadata. When it has returned, all of it
// and what was ingested is durable, and the engine is closed. After an error, the directory counts as empty.
func (l *Load) Finish(ranges []RangeState, values map[string][]byte) error {
	return errors.Join(l.finish(ranges, values), l.Close())
}

func (l *Load) finish(ranges []RangeState, values map[string][]byte) error {
	b := l.e.NewBatch()
	defer b.Close()
	for _, s := range ranges {
		b.CreateRange(s)
	}
	for name, v := range values {
		b.key = appendNodeKey(b.key[:0], name)
		b.set(b.key, v)
	}
	if err := b.Commit(true); err != nil {
		return err
	}
	return l.e.wrap(errors.Join(l.e.fs.RemoveAll(l.dir), l.e.finishDir()))
}

// Close ends a Load. Without a Finish that succeeded, the directory still counts as empty. Close may be
// called twice.
func (l *Load) Close() (err error) {
	if l.done {
		return nil
	}
	l.done = true
	for of := range l.open {
		err = errors.Join(err, l.closeTable(of))
	}
	return errors.Join(err, l.e.Close())
}
