// Package etcdwal reads the write-ahead log and the Raft snapshots of a stopped etcd member, and never writes to them.
//
// The log is a sequence of segments. Each record's CRC-32C covers the data of all records up to it.
//
//	segment  <number>-<index of its first entry>.wal      both hexadecimal, with 16 digits
//	record   length(7, little endian) 0x80 + padding(1), or 0 | {type=1, crc=2, data=3} | padding
package etcdwal

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// The types of records.
const (
	typeMetadata = 1 + iota
	typeEntry
	typeState
	typeCRC
	typeSnapshot
)

var (
	// ErrCorrupt is wrapped by errors about the content of a log.
	ErrCorrupt = errors.New("corrupt WAL")
	// ErrGap says that the log does not continue from the requested index.
	ErrGap = errors.New("the WAL does not continue where the database ends")
)

// Log is the end of a member's log.
type Log struct {
	Member, Cluster     uint64
	Term, Commit        uint64 // of Raft's hard state
	First               uint64 // index of the first entry in the segments that were read, or 0
	LastTerm, LastIndex uint64 // of the last entry or snapshot
	// Snapshots are the committed snapshots in the segments that were read, oldest first. etcd 3.4 does not log
	// their configuration.
	Snapshots []*raftpb.SnapshotMetadata
	// Entries follow the requested index. Those after Commit may be committed as well.
	Entries []*raftpb.Entry
}

// Snapshot returns the index of the last committed snapshot, or 0.
func (l *Log) Snapshot() uint64 {
	if len(l.Snapshots) == 0 {
		return 0
	}
	return l.Snapshots[len(l.Snapshots)-1].GetIndex()
}

// Summarize reads all segments, and returns the log without entries. After an error, it returns what it has read.
func Summarize(dir string) (*Log, error) {
	b := &builder{}
	return &b.Log, b.read(dir)
}

// Read returns the log in a directory, with all entries after an index.
func Read(dir string, after uint64) (*Log, error) {
	return Select(dir, after, func(*raftpb.Entry) bool { return true })
}

// Select is like Read, but returns only the entries that keep accepts.
func Select(dir string, after uint64, keep func(*raftpb.Entry) bool) (*Log, error) {
	b := &builder{after: after, end: after, keep: keep}
	if err := b.read(dir); err != nil {
		return nil, err
	}
	if b.LastIndex > b.end {
		return nil, ErrGap
	}
	return &b.Log, nil
}

// builder turns records into a Log.
type builder struct {
	Log
	keep       func(*raftpb.Entry) bool // nil: no entries are wanted
	after, end uint64                   // the entries in (after, end] have no gap
	// pending is a snapshot that is not committed yet. etcd logs a leader's snapshot before the hard state, and
	// ignores it after a crash in between.
	pending *raftpb.SnapshotMetadata
}

func (b *builder) read(dir string) error {
	err := records(dir, b.after, func(kind uint64, data []byte) error {
		var n [4]uint64 // the first fields of all four messages are numbers
		var conf []byte // except in a snapshot
		ok := protoscan.Fields(data, func(field protowire.Number, v uint64, bytes []byte) {
			if int(field) < len(n) {
				n[field] = v
			}
			if field == 3 {
				conf = bytes
			}
		})
		switch {
		case !ok:
		case kind == typeMetadata:
			b.Member, b.Cluster = n[1], n[2]
		case kind == typeState:
			b.Term, b.Commit = n[1], n[3]
		case kind == typeSnapshot:
			b.pending = &raftpb.SnapshotMetadata{Index: new(n[1]), Term: new(n[2]), ConfState: &raftpb.ConfState{}}
			ok = proto.Unmarshal(conf, b.pending.ConfState) == nil
		case kind == typeEntry:
			ok = b.append(n[2], n[3], data)
		}
		if !ok {
			return fmt.Errorf("%w: invalid record of type %d in %s", ErrCorrupt, kind, dir)
		}
		if b.pending != nil && b.pending.GetIndex() <= b.Commit {
			b.install()
		}
		return nil
	})
	if err == nil && b.Member == 0 {
		return fmt.Errorf("%w: no member ID in %s", ErrCorrupt, dir)
	}
	return err
}

// install accepts the pending snapshot. One that is ahead of the log came from the leader, and replaces the log.
func (b *builder) install() {
	term, index := b.pending.GetTerm(), b.pending.GetIndex()
	b.Snapshots, b.pending = append(b.Snapshots, b.pending), nil
	if term > b.LastTerm || term == b.LastTerm && index > b.LastIndex {
		b.LastTerm, b.LastIndex, b.Entries, b.end = term, index, nil, b.after
	}
}

// append adds an entry, which replaces those from its index on.
func (b *builder) append(term, index uint64, data []byte) (ok bool) {
	if index == 0 {
		return false
	}
	if b.pending != nil && index == b.pending.GetIndex()+1 { // entries are logged before the hard state too
		b.install()
	}
	b.First = cmp.Or(b.First, index)
	b.LastTerm, b.LastIndex, b.end = term, index, max(b.after, min(b.end, index-1))
	for n := len(b.Entries); n > 0 && b.Entries[n-1].GetIndex() >= index; n-- {
		b.Entries = b.Entries[:n-1]
	}
	if b.keep == nil || index != b.end+1 {
		return true
	}
	e := &raftpb.Entry{}
	if proto.Unmarshal(data, e) != nil || e.GetIndex() != index {
		return false
	}
	if b.end++; b.keep(e) {
		b.Entries = append(b.Entries, e)
	}
	return true
}

// records calls fn for each record, beginning with the segment that has an index.
func records(dir string, from uint64, fn func(kind uint64, data []byte) error) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var names []string
	for _, f := range files {
		name, ok := strings.CutSuffix(f.Name(), ".wal")
		_, hex, _ := strings.Cut(name, "-")
		index, err := strconv.ParseUint(hex, 16, 64)
		if !ok || err != nil {
			continue
		}
		if index <= from {
			names = names[:0]
		}
		names = append(names, filepath.Join(dir, f.Name()))
	}
	if len(names) == 0 {
		return fmt.Errorf("no WAL segments in %s: %w", dir, os.ErrNotExist)
	}
	r := reader{fn: fn}
	for i, name := range names {
		if err := r.segment(name, i == len(names)-1); err != nil {
			return err
		}
	}
	return nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

type reader struct {
	crc    uint32
	record []byte
	fn     func(kind uint64, data []byte) error
}

// segment reads one file. The last one may end with a torn write, which was never acknowledged.
func (r *reader) segment(name string, last bool) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	in := bufio.NewReaderSize(f, 1<<20)
	for at := int64(0); at+8 <= info.Size(); at += 8 + int64(len(r.record)) {
		var head [8]byte
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return err
		}
		word := binary.LittleEndian.Uint64(head[:])
		if word == 0 {
			return nil // preallocated space
		}
		length, pad := int64(word&(1<<56-1)), int64(word>>56&7)
		torn := at+8+length+pad > info.Size()
		if !torn {
			r.record = slices.Grow(r.record[:0], int(length+pad))[:length+pad]
			if _, err := io.ReadFull(in, r.record); err != nil {
				return err
			}
			if kind, data, ok := r.check(r.record[:length]); ok {
				if err := r.fn(kind, data); err != nil {
					return err
				}
				continue
			}
			torn = hasZeroSector(r.record, at+8)
		}
		if torn && last {
			return nil
		}
		return fmt.Errorf("%w: checksum mismatch in %s at byte %d", ErrCorrupt, name, at)
	}
	return nil
}

// check parses a record and verifies its CRC.
func (r *reader) check(record []byte) (kind uint64, data []byte, ok bool) {
	var crc uint32
	ok = protoscan.Fields(record, func(field protowire.Number, v uint64, b []byte) {
		switch field {
		case 1:
			kind = v
		case 2:
			crc = uint32(v)
		case 3:
			data = b
		}
	})
	if kind == typeCRC && r.crc == 0 { // the first record that is read has the CRC of earlier segments
		r.crc = crc
	}
	r.crc = crc32.Update(r.crc, castagnoli, data)
	return kind, data, ok && kind >= typeMetadata && kind <= typeSnapshot && crc == r.crc
}

// hasZeroSector reports whether a part of a record never reached the disk. at is its offset in the file.
func hasZeroSector(record []byte, at int64) bool {
	const sector = 512
	for len(record) > 0 {
		n := min(int(sector-at%sector), len(record))
		if !slices.ContainsFunc(record[:n], func(b byte) bool { return b != 0 }) {
			return true
		}
		record, at = record[n:], at+int64(n)
	}
	return false
}
