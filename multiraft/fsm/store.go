package fsm

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	chunkBytes   = 64 << 10  // of a checkpoint, and the size at which a log entry takes no more commands
	tailBytesMin = 256 << 10 // spares small states from constant checkpoints
	recordBytes  = 256       // added to each record's size, to bound their number as well
	commandBits  = 16        // of a command's position in its log entry, which chunkBytes bounds
)

var errCorrupt = errors.New("a stored record is missing or corrupt")

// A store keeps a state machine recoverable from the group's span, which Raft snapshots carry. Numbers are big-endian:
//
//	group(8)                               the head: the current generation(8), and its number of chunks(8)
//	group(8) generation(8) i(8)            the chunks of a checkpoint
//	group(8) generation(8) i(8) entries    the tail: records of varint-prefixed commands
//
// entries has the index and length of each log entry in the record, as varints. Version 0.4.0 ignores and omits it.
//
// No write needs a sync, because a crash keeps a prefix of them and the Raft log has the rest.
type store struct {
	ctx        context.Context
	engine     *storage.Engine
	id         GroupID
	newMachine func(GroupID) (StateMachine, error)

	machine                     StateMachine
	generation, chunks, records uint64
	tailBytes                   uint64
}

func headKey(id GroupID) []byte { return appendNumbers([]byte{ids.SpaceSystem}, uint64(id)) }

func spanOf(prefix []byte) ids.Span {
	return ids.Span{Start: prefix, End: append(slices.Clip(prefix), 0xff)}
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func (s *store) key(numbers ...uint64) []byte { return appendNumbers(headKey(s.id), numbers...) }

// create checkpoints the initial state, and returns its hash. Every load then calls Restore. Otherwise a state machine
// that keeps its own files would apply commands twice.
func (s *store) create() (seed, error) {
	if err := s.replaceMachine(); err != nil {
		return seed{}, err
	}
	h := sha256.New()
	err := s.writeGeneration(func(w io.Writer) error { return s.machine.Snapshot(io.MultiWriter(h, w)) })
	return seed{Hash: hex.EncodeToString(h.Sum(nil)), Index: 1}, err
}

// unindexed adapts a state machine that has only Apply.
type unindexed struct{ StateMachine }

var _ IndexedStateMachine = unindexed{}

func (m unindexed) ApplyAt(_ uint64, command []byte) (any, error) { return m.Apply(command), nil }

// execute applies the commands of a log entry, whose index is 0 if it is unknown.
func (s *store) execute(entry uint64, commands []byte, report func(result any)) error {
	indexed, ok := s.machine.(IndexedStateMachine)
	if !ok {
		indexed = unindexed{s.machine}
	}
	for index := entry << commandBits; len(commands) > 0; index += min(entry, 1) {
		command, n := protowire.ConsumeBytes(commands)
		if n < 0 {
			return errCorrupt
		}
		command, commands = slices.Clip(command), commands[n:]
		result, err := indexed.ApplyAt(index, command)
		if err != nil {
			return fmt.Errorf("failed to apply command %d: %w", index, err)
		}
		report(result)
	}
	return nil
}

// put adds a record to a batch.
func put(b *storage.Batch, key, value []byte) error {
	w := storage.NewWriteSet()
	defer w.Release()
	w.PutSystem(key, value)
	return b.ApplyWrites(w.Bytes())
}

// write stores a single record.
func (s *store) write(key, value []byte) error {
	b := s.engine.NewBatch()
	defer b.Close()
	if err := cmp.Or(context.Cause(s.ctx), put(b, key, value)); err != nil {
		return err
	}
	return b.Commit(false)
}

// A tailRecord collects log entries.
type tailRecord struct{ entries, commands []byte }

// add reports whether the record's key is long enough to start another one.
func (t *tailRecord) add(entry uint64, commands []byte) (full bool) {
	t.entries = binary.AppendUvarint(binary.AppendUvarint(t.entries, entry), uint64(len(commands)))
	t.commands = append(t.commands, commands...)
	return len(t.entries) >= recordBytes
}

// extend counts a record as the next of the tail, and returns its key.
func (s *store) extend(t *tailRecord) []byte {
	s.count(t.commands)
	return append(s.key(s.generation, s.records-1), t.entries...)
}

// flush moves a record to a batch, unless it is empty.
func (s *store) flush(b *storage.Batch, t *tailRecord) (err error) {
	if len(t.commands) > 0 {
		err = put(b, s.extend(t), t.commands)
	}
	*t = tailRecord{}
	return err
}

func (s *store) count(record []byte) {
	s.records++
	s.tailBytes += uint64(len(record)) + recordBytes
}

// checkpointDue waits for a tail as large as the checkpoint, so the cost per command does not grow with the state.
func (s *store) checkpointDue() bool { return s.tailBytes >= max(s.chunks*chunkBytes, tailBytesMin) }

// writeGeneration writes a checkpoint, and switches to it atomically. If snapshot fails, the previous one stays in use.
func (s *store) writeGeneration(snapshot func(io.Writer) error) error {
	if err := s.setHead(s.generation + 1); err != nil { // drops what an interrupted checkpoint has left
		return err
	}
	next := &chunkWriter{store: s}
	w := bufio.NewWriterSize(next, chunkBytes) // Flush returns the write errors that Snapshot ignores
	if err := cmp.Or(snapshot(w), w.Flush()); err != nil {
		return err
	}
	s.generation, s.chunks, s.records, s.tailBytes = s.generation+1, next.chunks, next.chunks, 0
	return s.setHead(s.generation - 1)
}

// A chunkWriter writes the checkpoint of a store's next generation.
type chunkWriter struct {
	store  *store
	chunks uint64
}

func (w *chunkWriter) Write(p []byte) (n int, err error) {
	for chunk := range slices.Chunk(p, chunkBytes) {
		if err := w.store.write(w.store.key(w.store.generation+1, w.chunks), chunk); err != nil {
			return n, err
		}
		w.chunks++
		n += len(chunk)
	}
	return n, nil
}

// setHead writes the head and deletes another generation, in one batch.
func (s *store) setHead(drop uint64) error {
	v, w, b := s.engine.View(), storage.NewWriteSet(), s.engine.NewBatch()
	defer func() { v.Close(); w.Release(); b.Close() }()
	w.PutSystem(s.key(), appendNumbers(nil, s.generation, s.chunks))
	err := v.ScanSystem(spanOf(s.key(drop)), func(key, _ []byte) bool { w.DeleteSystem(key); return true })
	if err = cmp.Or(err, b.ApplyWrites(w.Bytes())); err != nil {
		return err
	}
	return b.Commit(false)
}

// load builds a new state machine. Restoring the old one would take its readers back in time until the tail is applied.
func (s *store) load() error {
	v := s.engine.View()
	defer v.Close()
	if err := cmp.Or(s.readHead(v), s.replaceMachine()); err != nil {
		return err
	}
	r := &chunkReader{store: s, view: v}
	if err := s.machine.Restore(r); err != nil || r.err != nil {
		return cmp.Or(r.err, err)
	}
	return s.scanTail(v, func(entry uint64, commands []byte) error {
		return s.execute(entry, commands, func(any) {})
	})
}

func (s *store) readHead(v *storage.View) error {
	head, _, err := v.GetSystem(s.key())
	if err != nil || len(head) != 16 {
		return cmp.Or(err, errCorrupt)
	}
	s.generation, s.chunks = binary.BigEndian.Uint64(head), binary.BigEndian.Uint64(head[8:])
	s.records, s.tailBytes = s.chunks, 0
	return nil
}

// scanTail counts the records of the tail, and visits their log entries.
func (s *store) scanTail(v *storage.View, visit func(entry uint64, commands []byte) error) (err error) {
	tail := ids.Span{Start: s.key(s.generation, s.chunks), End: s.key(s.generation + 1)}
	scanErr := v.ScanSystem(tail, func(key, commands []byte) bool {
		s.count(commands)
		err = cmp.Or(s.ctx.Err(), tailRecord{key[len(tail.Start):], commands}.each(visit))
		return err == nil
	})
	return cmp.Or(scanErr, err)
}

func (t tailRecord) each(visit func(entry uint64, commands []byte) error) error {
	if len(t.entries) == 0 {
		return visit(0, t.commands)
	}
	for r := bytes.NewReader(t.entries); r.Len() > 0; {
		entry, entryErr := binary.ReadUvarint(r)
		size, sizeErr := binary.ReadUvarint(r)
		if entryErr != nil || sizeErr != nil || size > uint64(len(t.commands)) {
			return errCorrupt
		}
		if err := visit(entry, t.commands[:size]); err != nil {
			return err
		}
		t.commands = t.commands[size:]
	}
	return nil
}

func (s *store) replaceMachine() error {
	if err := s.closeMachine(); err != nil {
		return err
	}
	machine, err := s.newMachine(s.id)
	if err == nil {
		s.machine = machine
	}
	return err
}

func (s *store) closeMachine() error {
	closer, ok := s.machine.(io.Closer)
	if s.machine = nil; ok {
		return closer.Close()
	}
	return nil
}

type chunkReader struct {
	store *store
	view  *storage.View
	next  uint64
	rest  []byte
	err   error
}

func (r *chunkReader) Read(p []byte) (int, error) {
	if s := r.store; len(r.rest) == 0 && r.err == nil {
		if r.next == s.chunks {
			return 0, io.EOF
		}
		if r.rest, _, r.err = r.view.GetSystem(s.key(s.generation, r.next)); len(r.rest) == 0 || s.ctx.Err() != nil {
			r.err = cmp.Or(r.err, s.ctx.Err(), errCorrupt)
		}
		r.next++
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, r.err
}
