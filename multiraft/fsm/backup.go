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

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A backup is a copy of a store. It consists of backupMagic, records, and the SHA-256 of both. A record is an index(8),
// a length(8) and its data:
//
//	0, chunk …           the checkpoint
//	0, no data
//	index, commands …    the tail
//	index, no data       no command in the backup has a greater log index
const backupMagic = "pontoon fsm backup 1\n"

// backupRecordMax keeps a corrupt length from exhausting the memory.
const backupRecordMax = 4 * MaxCommandBytes

// Backup writes a group's state for RestoreGroup, with every command that was committed before the call. Call it on the
// leader. It reads from disk, so the group continues meanwhile. Close waits for a Write that is in progress.
func (n *Node) Backup(ctx context.Context, id GroupID, w io.Writer) error {
	r := n.replica(id)
	if _, err := n.ReadBarrier(ctx, id); err != nil {
		return err
	}
	// A barrier returns before the commands are stored, but the worker stores them before it takes another request.
	if _, err := n.submit(ctx, id, &request{plan: func(*multiraft.Group) (*step, error) { return nil, nil }}); err != nil {
		return err
	}
	if !n.tasks.Enter() {
		return ErrClosed
	}
	defer n.tasks.Leave()
	v := n.engine.View()
	defer v.Close()
	state, _, err := n.engine.Range(ids.RangeID(id))
	if now, _, findErr := n.find(id); err != nil || findErr != nil || now != r {
		return cmp.Or(err, findErr, ErrNoReplica)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)()
	s, h := &store{ctx: ctx, id: id}, sha256.New()
	if err := s.readHead(v); err != nil {
		return err
	}
	out := recordWriter{bufio.NewWriterSize(io.MultiWriter(h, w), chunkBytes)}
	_, _ = out.w.WriteString(backupMagic) // Flush returns the error
	_, err = io.Copy(out, &chunkReader{store: s, view: v})
	if err == nil {
		err = cmp.Or(out.record(0, nil), s.scanTail(v, out.record), out.record(state.Applied.Index, nil), out.w.Flush())
	}
	if err == nil {
		_, err = w.Write(h.Sum(nil))
	}
	if err != nil {
		return fmt.Errorf("fsm: failed to back up group %d: %w", id, err)
	}
	return nil
}

// RestoreGroup creates this node's replica of a new group from the output of Backup, which may be of any group or
// cluster. Call it on every initial member, with the same members and backup. They confirm both, as with
// [Node.CreateGroup]. It never replaces a replica, and does not stop the group that was backed up.
func (n *Node) RestoreGroup(id GroupID, members []NodeID, backup io.Reader) error {
	if err := n.checkNewGroup(id, members); err != nil {
		return err
	}
	return n.exclusively(n.ctx, id, func() error {
		return n.create(id, members, func(s *store) (seed, error) {
			restored, err := s.readBackup(backup)
			if err == nil {
				err = s.load()
			}
			if err != nil {
				return seed{}, fmt.Errorf("fsm: failed to restore group %d: %w", id, err)
			}
			return restored, nil
		})
	})
}

var errBadBackup = errors.New("invalid backup: expected the complete and unchanged output of Backup")

// readBackup fills an empty store.
func (s *store) readBackup(backup io.Reader) (seed, error) {
	h := sha256.New()
	in := io.TeeReader(bufio.NewReader(backup), h)
	if err := expect(in, []byte(backupMagic)); err != nil {
		return seed{}, err
	}
	if err := s.writeGeneration(func(w io.Writer) error {
		_, err := readRecords(in, func(_ uint64, chunk []byte) error { _, err := w.Write(chunk); return err })
		return err
	}); err != nil {
		return seed{}, err
	}
	index, err := readRecords(in, func(entry uint64, commands []byte) error {
		var t tailRecord
		t.add(entry, commands)
		return s.write(s.extend(&t), commands)
	})
	if err != nil {
		return seed{}, err
	}
	sum := h.Sum(nil)
	return seed{Hash: hex.EncodeToString(sum), Index: index}, expect(in, sum)
}

type recordWriter struct{ w *bufio.Writer }

func (w recordWriter) record(index uint64, data []byte) error {
	_, _ = w.w.Write(appendNumbers(nil, index, uint64(len(data)))) // errors are sticky
	_, err := w.w.Write(data)
	return err
}

func (w recordWriter) Write(chunk []byte) (int, error) { return len(chunk), w.record(0, chunk) }

// readRecords visits the records before the next empty one, and returns the index of that.
func readRecords(r io.Reader, visit func(index uint64, data []byte) error) (uint64, error) {
	for {
		head, err := readBytes(r, 16)
		if err != nil {
			return 0, err
		}
		index := binary.BigEndian.Uint64(head)
		data, err := readBytes(r, binary.BigEndian.Uint64(head[8:]))
		if err != nil || len(data) == 0 {
			return index, err
		}
		if err := visit(index, data); err != nil {
			return 0, err
		}
	}
}

func expect(r io.Reader, want []byte) error {
	got, err := readBytes(r, uint64(len(want)))
	if err == nil && !bytes.Equal(got, want) {
		return errBadBackup
	}
	return err
}

func readBytes(r io.Reader, size uint64) ([]byte, error) {
	if size > backupRecordMax {
		return nil, errBadBackup
	}
	b := make([]byte, size)
	_, err := io.ReadFull(r, b)
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return nil, errBadBackup
	}
	return b, err
}
