package fsm

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// The numbers of the tables are part of the data format.
const (
	tableBootstrapRecords = 1
	tableFences           = 2
)

// A table has at most one immutable record per group. Records are local to the node and outlive replicas, so they are
// stored in the span of the invalid group 0. Readers see only durable ones. Writers use Node.exclusively.
type table[T any] struct {
	engine  *storage.Engine
	number  uint64
	records sync.Map // GroupID to *T
}

func (t *table[T]) key(id GroupID) []byte { return appendNumbers(headKey(0), t.number, uint64(id)) }

func (t *table[T]) load(engine *storage.Engine, number uint64) (err error) {
	t.engine, t.number = engine, number
	v := engine.View()
	defer v.Close()
	scanErr := v.ScanSystem(ids.Span{Start: t.key(0), End: appendNumbers(headKey(0), number+1)}, func(key, value []byte) bool {
		record := new(T)
		err = json.Unmarshal(value, record)
		t.records.Store(GroupID(binary.BigEndian.Uint64(key[len(key)-8:])), record)
		return err == nil
	})
	return cmp.Or(scanErr, err)
}

// get returns nil if the group has no record.
func (t *table[T]) get(id GroupID) *T {
	entry, _ := t.records.Load(id)
	record, _ := entry.(*T)
	return record
}

func (t *table[T]) all(yield func(GroupID, *T) bool) {
	t.records.Range(func(id, record any) bool { return yield(id.(GroupID), record.(*T)) })
}

func (t *table[T]) set(id GroupID, record *T) error {
	b := t.engine.NewBatch()
	defer b.Close()
	return t.commit(b, id, record)
}

// commit sets a record atomically with the other writes of a batch.
func (t *table[T]) commit(b *storage.Batch, id GroupID, record *T) error {
	value, err := json.Marshal(record)
	if err = cmp.Or(err, put(b, t.key(id), value)); err != nil {
		return err
	}
	if err := b.Commit(true); err != nil {
		return err
	}
	t.records.Store(id, record)
	return nil
}

func (t *table[T]) delete(id GroupID) error {
	w, b := storage.NewWriteSet(), t.engine.NewBatch()
	defer func() { w.Release(); b.Close() }()
	t.records.Delete(id)
	w.DeleteSystem(t.key(id))
	return cmp.Or(b.ApplyWrites(w.Bytes()), b.Commit(true))
}
