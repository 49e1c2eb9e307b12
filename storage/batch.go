package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// pointDeletesMax is the number of log entries up to which they are deleted one by one. A range tombstone is
// smaller than many point tombstones. But each range tombstone in a memtable makes the next iterator of any
// reader sort all of that memtable again.
//
// Most entries are deleted while they and their tombstones are in the same memtable. Then they cost no table
// anything.
var pointDeletesMax = threshold.New("storage.pointDeletesMax", 1024, 16)

// Batch collects changes that become visible, and durable, together. Batches are committed in the order of
// the Commit calls. A crash keeps a prefix of that order, which includes every batch committed with sync. If
// any method fails, Commit returns its first error.
type Batch struct {
	e     *Engine
	pb    any // see batchOf
	apply any // a *pebble.Batch that holds foreign bytes during ApplyWrites; its buffer is never the batch's own
	empty [writeHeaderLen]byte
	err   error
	key   []byte
	buf   []byte
	// versions says that the batch may write user keys, so the key index has to see it.
	versions bool
	// See Track.
	tracked ids.RangeID
	stats   *rangestats.Table
}

var batchPool = sync.Pool{New: func() any { return &Batch{apply: new(pebble.Batch)} }}

// NewBatch returns an empty batch, which must be closed.
func (e *Engine) NewBatch() *Batch {
	b := batchPool.Get().(*Batch)
	b.e = e
	b.pb = dbOf(e).NewBatch()
	b.err = nil
	b.versions = false
	return b
}

// Close releases the batch. Changes that were not committed are dropped.
func (b *Batch) Close() {
	if b.pb == nil {
		return
	}
	_ = batchOf(b).Close() // fails only if closed twice
	b.e, b.pb, b.err, b.stats = nil, nil, nil, nil
	batchPool.Put(b)
}

// Len returns the size of the batch in bytes, or 0 if it changes nothing.
func (b *Batch) Len() int {
	if batchOf(b).Empty() {
		return 0
	}
	return batchOf(b).Len()
}

// Commit makes the batch visible. With sync, the batch and everything committed before it are also durable.
//
// After an error, the batch may or may not be committed, and the engine cannot be used any more. The only
// exception is an invalid batch, which is a bug of the caller. Then nothing has happened.
func (b *Batch) Commit(sync bool) error {
	if b.err != nil {
		return b.err
	}
	if err := b.e.Err(); err != nil {
		return err
	}
	if batchOf(b).Empty() && !sync {
		return nil
	}
	if !b.versions {
		return b.commit(sync)
	}
	ticket, untidy := b.e.index.begin(b)
	err := b.commit(sync)
	if b.e.index.end(ticket, err); untidy {
		b.e.wake(&b.e.tidying)
	}
	return err
}

func (b *Batch) commit(sync bool) error {
	b.e.countWritten(uint64(batchOf(b).Len()))
	if !sync {
		start := time.Now()
		err := b.e.guard(func() error { return batchOf(b).Commit(pebble.NoSync) })
		if b.e.etcd != nil && err == nil {
			b.e.etcd.observeCommit(time.Since(start))
		}
		return err
	}
	if batchOf(b).Empty() { // makes earlier commits durable
		if err := batchOf(b).LogData(nil, nil); err != nil {
			return err
		}
	}
	write := func() error {
		if b.e.delay != nil {
			return b.writeSlowly()
		}
		return batchOf(b).Commit(pebble.Sync)
	}
	var err error
	if took := b.e.IO.TimeSync(func() { err = b.e.guard(write) }); err == nil {
		b.e.observeSync(took)
		b.e.Progress.noteSynced(b)
	}
	return err
}

// writeSlowly commits as on a slow disk. The file itself must not be slow, because Pebble syncs some files
// while it holds locks. Virtual time stands still while a goroutine waits for a lock.
func (b *Batch) writeSlowly() error {
	if err := batchOf(b).Commit(pebble.NoSync); err != nil {
		return err
	}
	b.e.delay()
	return b.e.db.LogData(nil, pebble.Sync)
}

// sync makes all earlier commits durable.
func (e *Engine) sync() error {
	b := e.NewBatch()
	defer b.Close()
	return b.Commit(true)
}

func (b *Batch) set(key, value []byte) {
	b.versions = b.versions || key[0] == classUser
	if err := batchOf(b).Set(key, value, nil); err != nil && b.err == nil {
		b.err = err
	}
}

func (b *Batch) delete(key []byte) {
	if err := batchOf(b).Delete(key, nil); err != nil && b.err == nil {
		b.err = err
	}
}

func (b *Batch) deleteRange(start, end []byte) {
	b.versions = b.versions || start[0] <= classUser
	if err := batchOf(b).DeleteRange(start, end, nil); err != nil && b.err == nil {
		b.err = err
	}
}

func (b *Batch) setState(r ids.RangeID, kind byte, value []byte) {
	b.key = appendRangeKey(b.key[:0], r, kind)
	b.set(b.key, value)
}

// CreateRange writes the whole initial state of a replica, with an empty log at s.Truncated. It is used at
// bootstrap and for a split. s.Last is ignored.
func (b *Batch) CreateRange(s RangeState) {
	if s.Descriptor == nil || s.Replica == 0 {
		b.fail(fmt.Errorf("storage: cannot create a range without a descriptor or replica ID: %v", s.Descriptor))
		return
	}
	r := s.Descriptor.ID
	b.buf = binary.AppendUvarint(b.buf[:0], uint64(s.Replica))
	b.setState(r, kindReplica, b.buf)
	b.SetHardState(r, s.HardState)
	b.SetApplied(r, s.Applied)
	b.setTruncated(r, s.Truncated)
	b.SetDescriptor(r, s.Descriptor, s.ConfState)
}

func (b *Batch) fail(err error) {
	if b.err == nil {
		b.err = err
	}
}

// SetHardState writes term, vote and commit. It is called for every Ready with a hard state, even if only
// Commit has changed.
func (b *Batch) SetHardState(r ids.RangeID, hs *raftpb.HardState) {
	b.buf = appendHardState(b.buf[:0], hs)
	b.setState(r, kindHardState, b.buf)
}

// SetApplied writes how far the state machine has applied the log. It has to be in the batch with the effects
// of the entries.
func (b *Batch) SetApplied(r ids.RangeID, a Applied) {
	b.buf = b.appendStats(appendApplied(b.buf[:0], a), r, a)
	b.setState(r, kindApplied, b.buf)
}

func (b *Batch) setTruncated(r ids.RangeID, to EntryID) {
	b.buf = binary.AppendUvarint(b.buf[:0], to.Term)
	b.buf = binary.AppendUvarint(b.buf, to.Index)
	b.setState(r, kindTruncated, b.buf)
}

// SetDescriptor writes a new descriptor. Unless cs is nil, it also writes the configuration of that
// descriptor.
func (b *Batch) SetDescriptor(r ids.RangeID, d *ids.Descriptor, cs *raftpb.ConfState) {
	if d.ID != r {
		b.fail(fmt.Errorf("storage: descriptor of range %d written for range %d", d.ID, r))
		return
	}
	v, err := proto.Marshal(wire.DescriptorToProto(d))
	if err != nil {
		b.fail(err)
		return
	}
	b.setState(r, kindDescriptor, v)
	if cs == nil {
		return
	}
	if v, err = proto.Marshal(cs); err != nil {
		b.fail(err)
		return
	}
	b.setState(r, kindConfState, v)
}

// Append writes log entries, which replace those with the same index. prevLast is the last index of the log
// before. Old entries above the last new one are deleted.
func (b *Batch) Append(r ids.RangeID, ents []*raftpb.Entry, prevLast uint64) {
	if len(ents) == 0 {
		return
	}
	for _, ent := range ents {
		data := ent.GetData()
		var head [1 + binary.MaxVarintLen64]byte
		h := appendEntryHeader(head[:0], ent)
		op := batchOf(b).SetDeferred(logKeyLen, len(h)+len(data))
		appendLogKey(op.Key[:0], r, ent.GetIndex())
		copy(op.Value[copy(op.Value, h):], data)
		if err := op.Finish(); err != nil {
			b.fail(err)
		}
	}
	b.deleteEntries(r, ents[len(ents)-1].GetIndex()+1, prevLast)
}

// Truncate deletes the log entries above index from, up to and including to.Index. Entries up to from are
// already deleted. All must be applied, in this batch or an earlier one.
func (b *Batch) Truncate(r ids.RangeID, from uint64, to EntryID) {
	if to.Index <= from {
		return
	}
	b.deleteEntries(r, from+1, to.Index)
	b.setTruncated(r, to)
}

// deleteEntries removes the entries first … last.
func (b *Batch) deleteEntries(r ids.RangeID, first, last uint64) {
	if last < first {
		return
	}
	if last-first < uint64(pointDeletesMax.Get()) {
		for i := first; i <= last; i++ {
			b.key = appendLogKey(b.key[:0], r, i)
			b.delete(b.key)
		}
		return
	}
	b.key = appendLogKey(b.key[:0], r, first)
	b.buf = appendLogKey(b.buf[:0], r, last+1)
	b.deleteRange(b.key, b.buf)
}

// RemoveRange deletes a replica: the data of span, the log and all state. A tombstone that names the replica
// stays for good (see Engine.Tombstone). For the placement group, span is empty.
func (b *Batch) RemoveRange(r ids.RangeID, replica ids.ReplicaID, span ids.Span) {
	if r == ids.PlacementRange && span.Empty() {
		span = ids.SystemSpan
	}
	for _, k := range dataKeys(span) {
		b.deleteRange(k.Start, k.End)
	}
	b.DissolveRange(r, replica)
}

// DissolveRange deletes a replica like RemoveRange, but keeps its data, which belongs to another replica now.
func (b *Batch) DissolveRange(r ids.RangeID, replica ids.ReplicaID) {
	k := stateKeys(r)
	b.deleteRange(k.Start, k.End)
	b.setTombstone(r, replica)
}

func (b *Batch) setTombstone(r ids.RangeID, replica ids.ReplicaID) {
	b.buf = binary.AppendUvarint(b.buf[:0], uint64(replica))
	b.setState(r, kindTombstone, b.buf)
}

// dataKeys returns the engine keys of the data in a span: the versions, and each kind of state by user key.
func dataKeys(span ids.Span) []pebble.KeyRange {
	if span.Empty() {
		return nil
	}
	keys := []pebble.KeyRange{{Start: appendPrefix(nil, span.Start), End: appendPrefix(nil, span.End)}}
	for kind := byte(1); kind <= KeyedKindMax; kind++ {
		keys = append(keys, pebble.KeyRange{
			Start: appendKeyedBound(nil, kind, span.Start), End: appendKeyedBound(nil, kind, span.End),
		})
	}
	return keys
}

// stateKeys returns the engine keys of a replica's state and log, without its tombstone.
func stateKeys(r ids.RangeID) pebble.KeyRange {
	return pebble.KeyRange{Start: appendRangeKey(nil, r, kindTombstone+1), End: appendRangeEnd(nil, r)}
}

// EraseRange durably deletes a replica like Batch.RemoveRange, but without range tombstones if it is small (see
// pointDeletesMax). No other writes to the replica or its span may happen meanwhile. The disk space is freed in the
// background.
func (e *Engine) EraseRange(r ids.RangeID, replica ids.ReplicaID, span ids.Span) error {
	if r == ids.PlacementRange && span.Empty() {
		span = ids.SystemSpan
	}
	b := e.NewBatch()
	defer b.Close()
	defer e.reclaimer.noteErased(span)
	defer e.Damage.resume()
	// Range tombstones need no read, so they also work after an error.
	if few, _ := b.deleteFew(append(dataKeys(span), stateKeys(r))); few {
		b.setTombstone(r, replica)
		return b.commitReplacing(span)
	}
	batchOf(b).Reset()
	b.RemoveRange(r, replica, span)
	return b.Commit(true)
}

// deleteFew deletes the engine's records within bounds one by one. It returns false if there are more than
// pointDeletesMax. The batch must then be discarded.
func (b *Batch) deleteFew(bounds []pebble.KeyRange) (few bool, err error) {
	it, err := dbOf(b.e).NewIter(nil)
	if err != nil {
		return false, b.e.wrap(err)
	}
	found := 0
	for _, k := range bounds {
		it.SetBounds(k.Start, k.End)
		for ok := it.First(); ok && found <= pointDeletesMax.Get(); ok = it.Next() {
			b.delete(it.Key())
			found++
		}
		if it.Error() != nil { // the next seek would clear it
			break
		}
	}
	err = b.e.wrap(it.Close())
	return err == nil && found <= pointDeletesMax.Get(), err
}

// commitReplacing is Commit with sync for a batch that replaces all keys of a span.
func (b *Batch) commitReplacing(span ids.Span) error {
	if err := errors.Join(b.err, b.e.Err()); err != nil {
		return err
	}
	ticket := b.e.index.beginReplace(span)
	err := b.commit(true)
	b.e.index.end(ticket, err)
	return err
}

// ApplyWrites appends the effects of an entry, which are the unchanged bytes of a WriteSet. If the bytes are
// invalid, or write anything but replicated state, it returns an error, and the batch is unchanged.
func (b *Batch) ApplyWrites(writeSet []byte) error {
	if len(writeSet) == 0 {
		return nil
	}
	err := checkWriteSet(writeSet)
	if err == nil && b.stats != nil {
		err = countWrites(b.stats, writeSet)
	}
	if err != nil {
		return err
	}
	if err := b.e.Format.admitWrites(writeSet); err != nil {
		return err
	}
	apply := b.apply.(*pebble.Batch)
	if err := apply.SetRepr(writeSet); err != nil {
		return err
	}
	b.versions = true
	err = batchOf(b).Apply(apply, nil)
	return errors.Join(err, apply.SetRepr(b.empty[:])) // releases the caller's bytes
}
