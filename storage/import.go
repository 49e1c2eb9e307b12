package storage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Import receives a snapshot of a range into tables beside the engine, and Finish makes all of it visible at
// once. Until then nothing changes. If the process crashes, the next Open deletes the tables.
//
// Pebble excises one span per ingest. That span is the range's data, which may be large. Range tombstones in
// the ingested tables delete the rest. They hide older data, but not the data in the same tables.
//
// A small snapshot is kept in memory and committed as one batch instead, see commitSmall.
type Import struct {
	// Repair gives the import precedence over other background I/O. It may be set before the first Add.
	Repair bool

	e     *Engine
	r     ids.RangeID
	span  ids.Span
	dir   string
	paths []string
	// stats counts the versions as they arrive, so the sender needs no statistics.
	stats *rangestats.Builder

	// small has the records until they exceed smallMax bytes. Then they move to a table.
	small    []byte
	smallMax int

	w       tableWriter // nil between two tables
	last    []byte      // the last key in w
	keyed   keyedTables
	class   byte // of the last record
	records uint64
	sum     uint32
	ended   bool
	scratch []byte
}

// smallSnapshotBytes is the size up to which a snapshot is committed as a batch. An ingest writes and syncs
// several files and flushes the memtable, which would dominate the cost of moving thousands of small ranges.
var smallSnapshotBytes = threshold.New("storage.smallSnapshotBytes", 256<<10, 256)

// NewImport starts to receive a snapshot of a range with the given span (empty for the placement group).
// Abort or Finish ends the import.
func (e *Engine) NewImport(r ids.RangeID, span ids.Span) (*Import, error) {
	if r == ids.PlacementRange && span.Empty() {
		span = ids.SystemSpan
	}
	if span.Empty() {
		return nil, fmt.Errorf("storage: import of range %d with empty span %v", r, span)
	}
	if err := e.Damage.check(r, span); err != nil {
		return nil, err
	}
	i := &Import{e: e, r: r, span: span, smallMax: smallSnapshotBytes.Get()}
	i.stats = rangestats.NewBuilder(span)
	i.dir = e.fs.PathJoin(e.importRoot(), fmt.Sprintf("%d-%d", r, e.imports.Add(1)))
	return i, nil
}

func (e *Engine) importRoot() string { return e.fs.PathJoin(e.dir, "import") }

// Add adds the next chunk of the snapshot. It does not keep the chunk.
func (i *Import) Add(chunk []byte) error {
	if len(chunk) == 0 || i.ended {
		return i.malformed("empty chunk, or chunk after the last one")
	}
	switch chunk[0] {
	case chunkEnd:
		if len(chunk) != chunkEndLen {
			return i.malformed("bad end")
		}
		if records := binary.BigEndian.Uint64(chunk[1:]); records != i.records {
			return i.malformed("received %d records, expected %d", i.records, records)
		}
		if sum := binary.BigEndian.Uint32(chunk[9:]); sum != i.sum {
			return i.malformed("bad checksum")
		}
		i.ended = true
		return nil
	case chunkData:
		i.sum = crc32.Update(i.sum, castagnoli(), chunk[1:])
		r := writeReader{rest: chunk[1:]}
		for len(r.rest) > 0 {
			k, ok := r.bytes()
			if !ok {
				return i.malformed("truncated record")
			}
			value, ok := r.bytes()
			if !ok {
				return i.malformed("truncated record")
			}
			if err := i.add(k, value); err != nil {
				return err
			}
		}
		return nil
	}
	return i.malformed("unknown chunk %d", chunk[0])
}

func (i *Import) malformed(format string, args ...any) error {
	return fmt.Errorf("%w of range %d: %s", errSnapshot, i.r, fmt.Sprintf(format, args...))
}

// add checks that a record belongs to the range, and writes it.
func (i *Import) add(k, value []byte) error {
	var (
		key []byte
		rev ids.Revision
		ok  bool
	)
	if len(k) > 0 {
		switch k[0] {
		case classSystem:
			key, ok = splitSystemKey(k)
		case classUser:
			key, rev, ok = splitVersionKey(k)
		case classKeyed:
			_, key, _, ok = splitKeyedKey(i.scratch[:0], k)
			i.scratch = key
		}
	}
	if !ok || !i.span.Contains(key) || k[0] < i.class {
		return i.malformed("unexpected key %x", k)
	}
	if err := i.e.Format.admit(k, value); err != nil {
		return err
	}
	i.class = k[0]
	i.records++
	if k[0] == classUser {
		i.stats.Add(key, rev, len(k)+len(value), isTombstone(value))
	}
	if len(i.paths) == 0 && len(i.small)+len(k)+len(value) <= i.smallMax {
		i.small = appendRecord(i.small, k, value)
		return nil
	}
	if err := i.spill(); err != nil {
		return err
	}
	return i.setInTable(k, value)
}

func appendRecord(records, k, value []byte) []byte {
	records = append(binary.AppendUvarint(records, uint64(len(k))), k...)
	return append(binary.AppendUvarint(records, uint64(len(value))), value...)
}

// eachRecord calls set for the records that appendRecord has written.
func eachRecord(records []byte, set func(k, value []byte) error) error {
	for r := (writeReader{rest: records}); len(r.rest) > 0; {
		k, _ := r.bytes()
		value, _ := r.bytes()
		if err := set(k, value); err != nil {
			return err
		}
	}
	return nil
}

// spill moves the data that is in memory to a table.
func (i *Import) spill() error {
	records := i.small
	i.small = nil
	return eachRecord(records, i.setInTable)
}

func (i *Import) newTable() (tableWriter, error) {
	if err := i.e.fs.MkdirAll(i.dir, 0o700); err != nil {
		return nil, i.e.wrap(err)
	}
	path := i.e.fs.PathJoin(i.dir, fmt.Sprintf("%d.sst", len(i.paths)))
	f, err := i.e.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, i.e.wrap(err)
	}
	i.paths = append(i.paths, path)
	paced := newPacedTable(i.e, f, byImport)
	paced.job = i.e.IO.Begin(diskio.SnapshotClass(i.Repair))
	f = vfs.NewSyncingFile(newBufferedTable(paced), vfs.SyncingFileOptions{BytesPerSync: optionsOf(i.e).BytesPerSync})
	return sstable.NewWriter(objstorageprovider.NewFileWritable(f), optionsOf(i.e).MakeWriterOptions(lastLevel, i.e.db.TableFormat())), nil
}

func (i *Import) closeTable() error {
	if i.w == nil {
		return nil
	}
	err := i.w.Close()
	i.w = nil
	return i.e.wrap(err)
}

// Finish replaces all data and state of the range and its span on this node by the snapshot, in one step.
// When it returns, that is durable. The range then has state s, with a log that is truncated at s.Applied. If
// the commit index in s.HardState is higher, it is lowered to s.Applied, because the log ends there.
//
// destroy names replicas that are deleted in the same step, with their data beyond the span. They leave
// tombstones. Every local replica whose span overlaps must be named. No other writes to these ranges may
// happen meanwhile. After an error, the import is aborted. If the cause is Damage, they are deleted all the same.
func (i *Import) Finish(s RangeState, destroy []ids.RangeID) error {
	if err := i.finish(s, destroy); err != nil {
		if ids.Retryable(err) {
			err = errors.Join(err, i.eraseDisplaced(destroy))
		}
		return errors.Join(err, i.Abort())
	}
	if err := i.Abort(); err != nil { // the caller must still start the replica, which is now stored
		i.e.rare.Warn("failed to remove the files of an installed snapshot; they stay until the next start", zap.Error(err))
	}
	return nil
}

// eraseDisplaced erases the obsolete replicas that a snapshot has failed to replace because of a corrupt block. The caller has
// forgotten them, and they would keep the block from being excised.
func (i *Import) eraseDisplaced(destroy []ids.RangeID) error {
	for _, r := range destroy {
		old, ok, err := i.e.Range(r)
		if err == nil && ok && r != i.r {
			err = i.e.EraseRange(r, old.Replica, old.Descriptor.Span)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (i *Import) finish(s RangeState, destroy []ids.RangeID) error {
	if !i.ended {
		return i.malformed("the final chunk is missing")
	}
	if s.Descriptor == nil || s.Descriptor.ID != i.r || s.Replica == 0 || s.ConfState == nil {
		return i.malformed("incomplete state %v", s.Descriptor)
	}
	if d := dataSpan(s.Descriptor); !bytes.Equal(d.Start, i.span.Start) || !bytes.Equal(d.End, i.span.End) {
		return i.malformed("span %v received for %v", i.span, s.Descriptor)
	}
	defer i.e.Damage.endInstall(i)
	if err := i.e.Damage.beginInstall(i); err != nil {
		return err
	}
	cleared := i.span
	var gone []RangeState
	own, had, err := i.e.Range(i.r)
	if err != nil {
		return err
	}
	if had && own.Replica != s.Replica { // the old replica was removed, and a new one takes its place
		gone = append(gone, own)
	}
	if had {
		cleared = ids.Hull(cleared, dataSpan(own.Descriptor))
	}
	for _, r := range destroy {
		old, ok, err := i.e.Range(r)
		if err != nil {
			return err
		}
		if !ok || r == i.r {
			continue
		}
		d := dataSpan(old.Descriptor)
		if !d.Overlaps(cleared) {
			return fmt.Errorf("storage: %v does not overlap %v, whose snapshot would destroy it", old.Descriptor, s.Descriptor)
		}
		cleared = ids.Hull(cleared, d)
		gone = append(gone, old)
	}
	if done, err := i.commitSmall(&s, gone, cleared); done || err != nil {
		return err
	}
	return i.ingest(s, gone, cleared)
}

// commitSmall is Finish for a small snapshot. It does nothing and returns false if the snapshot, or what it
// replaces, is too large.
func (i *Import) commitSmall(s *RangeState, gone []RangeState, cleared ids.Span) (done bool, err error) {
	if len(i.paths) > 0 || len(i.small) >= i.smallMax {
		return false, nil
	}
	b := i.e.NewBatch()
	defer b.Close()
	old := append(dataKeys(cleared), stateKeys(i.r))
	for n := range gone {
		old = append(old, stateKeys(gone[n].Descriptor.ID))
		b.setTombstone(gone[n].Descriptor.ID, gone[n].Replica)
	}
	if few, err := b.deleteFew(old); !few {
		return false, err
	}
	set := func(k, value []byte) error { return batchOf(b).Set(k, value, nil) }
	err = errors.Join(eachRecord(i.small, set), i.writeNewState(s, set))
	if err != nil {
		return false, err
	}
	return true, b.commitReplacing(cleared)
}

// ingest completes the tables, and replaces a span with them.
func (i *Import) ingest(s RangeState, gone []RangeState, cleared ids.Span) error {
	if err := errors.Join(i.spill(), i.endKind()); err != nil {
		return err
	}
	if err := i.deleteKeyed(cleared); err != nil {
		return err
	}
	if err := i.writeState(s, gone); err != nil {
		return err
	}
	// If an ingest overlaps no key in a memtable, it is durable before earlier batches without sync. So those
	// are synced first. Otherwise a crash might not leave a prefix.
	if err := i.e.sync(); err != nil {
		return err
	}
	excised := dataKeys(cleared)[0]
	if err := i.e.Damage.checkEdges(excised, i.keyed.starts...); err != nil { // a corrupt table of Raft state is fatal anyway
		return err
	}
	ticket := i.e.index.beginReplace(cleared)
	err := i.e.guard(func() error {
		_, err := dbOf(i.e).IngestAndExcise(context.Background(), i.paths, nil, nil, excised)
		return err
	})
	i.e.index.end(ticket, err)
	return err
}

// writeState writes the table of the class by range id: the state of the imported range, and tombstones for
// the others.
func (i *Import) writeState(s RangeState, gone []RangeState) error {
	w, err := i.newTable()
	if err != nil {
		return err
	}
	removed := map[ids.RangeID]ids.ReplicaID{}
	all := []ids.RangeID{i.r}
	for n := range gone {
		r := gone[n].Descriptor.ID
		removed[r] = gone[n].Replica
		all = append(all, r)
	}
	slices.Sort(all)
	for _, r := range slices.Compact(all) {
		if replica, ok := removed[r]; ok {
			id := binary.AppendUvarint(nil, uint64(replica))
			err = errors.Join(err, w.Set(appendRangeKey(nil, r, kindTombstone), id))
		}
		err = errors.Join(err, w.DeleteRange(appendRangeKey(nil, r, kindTombstone+1), appendRangeEnd(nil, r)))
		if r == i.r {
			err = errors.Join(err, i.writeNewState(&s, w.Set))
		}
	}
	return i.e.wrap(errors.Join(err, w.Close()))
}

// writeNewState writes the state of one range in key order.
func (i *Import) writeNewState(s *RangeState, set func(k, value []byte) error) error {
	hs := &raftpb.HardState{
		Term:   new(max(s.HardState.GetTerm(), s.Applied.Term)),
		Vote:   new(s.HardState.GetVote()),
		Commit: new(s.Applied.Index),
	}
	truncated := binary.AppendUvarint(binary.AppendUvarint(nil, s.Applied.Term), s.Applied.Index)
	descriptor, err := proto.Marshal(wire.DescriptorToProto(s.Descriptor))
	if err != nil {
		return err
	}
	configuration, err := proto.Marshal(s.ConfState)
	if err != nil {
		return err
	}
	applied, stats := appendApplied(nil, s.Applied), []byte(nil)
	if ids.UserSpace.Covers(i.span) {
		applied = i.stats.Table().Save(applied, false, func(_ uint64, checkpoint []byte) { stats = bytes.Clone(checkpoint) })
	}
	for _, p := range []struct {
		kind  byte
		value []byte
	}{
		{kindReplica, binary.AppendUvarint(nil, uint64(s.Replica))},
		{kindHardState, appendHardState(nil, hs)},
		{kindApplied, applied},
		{kindTruncated, truncated},
		{kindDescriptor, descriptor},
		{kindConfState, configuration},
	} {
		if err := set(appendRangeKey(nil, s.Descriptor.ID, p.kind), p.value); err != nil {
			return err
		}
	}
	if stats == nil {
		return nil
	}
	return set(appendStatsKey(nil, i.r, 0), stats)
}

// Abort drops the received data. It may be called after Finish, and twice.
func (i *Import) Abort() error {
	err := i.closeTable()
	i.keyed, i.small, i.paths, i.ended = keyedTables{}, nil, nil, false
	return i.e.wrap(errors.Join(err, i.e.fs.RemoveAll(i.dir)))
}
