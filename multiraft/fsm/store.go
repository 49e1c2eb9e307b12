package fsm

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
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
)

var errCorrupt = errors.New("a stored record is missing or corrupt")

// A store keeps a state machine recoverable from the group's span, which Raft snapshots carry. Numbers are big-endian:
//
//	group(8)                      the head: the current generation(8), and its number of chunks(8)
//	group(8) generation(8) i(8)   the chunks of a checkpoint, then the tail: records of varint-prefixed commands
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

// create checkpoints the initial state, so that every load calls Restore. Otherwise a state machine that keeps its own
// files would apply commands twice.
func (s *store) create(state storage.RangeState) error {
	if err := s.replaceMachine(); err != nil {
		return err
	}
	if err := s.checkpoint(); err != nil {
		return err
	}
	b := s.engine.NewBatch()
	defer b.Close()
	b.CreateRange(state)
	return b.Commit(true)
}

func (s *store) execute(commands []byte, report func(result any)) error {
	for len(commands) > 0 {
		command, n := protowire.ConsumeBytes(commands)
		if n < 0 {
			return errCorrupt
		}
		report(s.machine.Apply(slices.Clip(command)))
		commands = commands[n:]
	}
	return nil
}

// commit commits a batch together with the next record, unless that is empty.
func (s *store) commit(b *storage.Batch, record []byte, sync bool) error {
	w := storage.NewWriteSet()
	defer w.Release()
	if len(record) > 0 {
		w.PutSystem(s.key(s.generation, s.records), record)
		s.count(record)
	}
	if err := b.ApplyWrites(w.Bytes()); err != nil {
		return err
	}
	return b.Commit(sync)
}

func (s *store) count(record []byte) {
	s.records++
	s.tailBytes += uint64(len(record)) + recordBytes
}

// checkpointDue waits for a tail as large as the checkpoint, so the cost per command does not grow with the state.
func (s *store) checkpointDue() bool { return s.tailBytes >= max(s.chunks*chunkBytes, tailBytesMin) }

// checkpoint writes the next generation, and switches to it atomically. After an error, only load can be used.
func (s *store) checkpoint() error {
	if err := s.setHead(s.generation + 1); err != nil { // drops what an interrupted checkpoint has left
		return err
	}
	s.generation, s.records = s.generation+1, 0
	w := bufio.NewWriterSize(s, chunkBytes) // Flush returns the write errors that Snapshot ignores
	if err := cmp.Or(s.machine.Snapshot(w), w.Flush()); err != nil {
		return err
	}
	s.chunks, s.tailBytes = s.records, 0
	return s.setHead(s.generation - 1)
}

// Write appends chunks to a checkpoint.
func (s *store) Write(p []byte) (n int, err error) {
	for chunk := range slices.Chunk(p, chunkBytes) {
		b := s.engine.NewBatch()
		err = cmp.Or(context.Cause(s.ctx), s.commit(b, chunk, false))
		if b.Close(); err != nil {
			break
		}
		n += len(chunk)
	}
	return n, err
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
	head, _, err := v.GetSystem(s.key())
	if err = cmp.Or(err, s.replaceMachine()); err != nil || len(head) != 16 {
		return cmp.Or(err, errCorrupt)
	}
	s.generation, s.chunks = binary.BigEndian.Uint64(head), binary.BigEndian.Uint64(head[8:])
	s.records, s.tailBytes = s.chunks, 0
	r := &chunkReader{store: s, view: v}
	if err = s.machine.Restore(r); err != nil || r.err != nil {
		return cmp.Or(r.err, err)
	}
	tail := ids.Span{Start: s.key(s.generation, s.chunks), End: s.key(s.generation + 1)}
	scanErr := v.ScanSystem(tail, func(_, record []byte) bool {
		s.count(record)
		err = cmp.Or(s.ctx.Err(), s.execute(record, func(any) {}))
		return err == nil
	})
	return cmp.Or(scanErr, err)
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
