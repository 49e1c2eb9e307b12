// Package etcdwal reads the write-ahead log of a stopped etcd member, and never writes to it.
//
// The log is a sequence of segments. Each record's CRC-32C covers the data of all records up to it.
//
//	segment  <number>-<index of its first entry>.wal      both hexadecimal, with 16 digits
//	record   length(7, little endian) 0x80 + padding(1), or 0 | {type=1, crc=2, data=3} | padding
package etcdwal

import (
	"bufio"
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

	"github.com/pontoon-kv/pontoon/internal/protoscan"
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
	LastTerm, LastIndex uint64 // of the last entry or snapshot
	Snapshot            uint64 // index of the last snapshot in the segments that were read
	// Entries follow the requested index without a gap. Those after Commit may be committed as well.
	Entries []*raftpb.Entry
}

// Read returns the log in a directory, with the entries after an index.
func Read(dir string, after uint64) (*Log, error) {
	l := &Log{}
	err := records(dir, after+1, func(kind uint64, data []byte) error {
		var n [4]uint64 // the first fields of all four messages are numbers
		ok := protoscan.Fields(data, func(field protowire.Number, v uint64, _ []byte) {
			if int(field) < len(n) {
				n[field] = v
			}
		})
		switch {
		case !ok:
			return fmt.Errorf("%w: invalid record of type %d in %s", ErrCorrupt, kind, dir)
		case kind == typeMetadata:
			l.Member, l.Cluster = n[1], n[2]
		case kind == typeState:
			l.Term, l.Commit = n[1], n[3]
		case kind == typeSnapshot:
			l.snapshot(n[2], n[1])
		case kind == typeEntry:
			return l.append(n[2], n[3], data, after)
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case l.Member == 0:
		return nil, fmt.Errorf("%w: no member ID in %s", ErrCorrupt, dir)
	case l.LastIndex > after && uint64(len(l.Entries)) != l.LastIndex-after:
		return nil, ErrGap
	}
	return l, nil
}

// snapshot notes a snapshot. One that is ahead of the log came from the leader, and replaces the log.
func (l *Log) snapshot(term, index uint64) {
	l.Snapshot = index
	if term > l.LastTerm || term == l.LastTerm && index > l.LastIndex {
		l.LastTerm, l.LastIndex, l.Entries = term, index, nil
	}
}

// append adds an entry, which replaces those from its index on.
func (l *Log) append(term, index uint64, data []byte, after uint64) error {
	l.LastTerm, l.LastIndex = term, index
	for n := len(l.Entries); n > 0 && l.Entries[n-1].GetIndex() >= index; n-- {
		l.Entries = l.Entries[:n-1]
	}
	if index != after+1+uint64(len(l.Entries)) {
		return nil
	}
	e := &raftpb.Entry{}
	l.Entries = append(l.Entries, e)
	return proto.Unmarshal(data, e)
}

// ConfChanges calls fn for the membership changes from about an index on, including overwritten ones.
func ConfChanges(dir string, from uint64, fn func(*raftpb.ConfChange)) error {
	return records(dir, from, func(kind uint64, data []byte) error {
		if kind != typeEntry {
			return nil
		}
		var entryType uint64
		var payload []byte
		protoscan.Fields(data, func(field protowire.Number, v uint64, b []byte) {
			switch field {
			case 1:
				entryType = v
			case 4:
				payload = b
			}
		})
		if cc := new(raftpb.ConfChange); entryType == uint64(raftpb.EntryConfChange) && proto.Unmarshal(payload, cc) == nil {
			fn(cc)
		}
		return nil
	})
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
	r := reader{table: crc32.MakeTable(crc32.Castagnoli), fn: fn}
	for i, name := range names {
		if err := r.segment(name, i == len(names)-1); err != nil {
			return err
		}
	}
	return nil
}

type reader struct {
	table  *crc32.Table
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
	r.crc = crc32.Update(r.crc, r.table, data)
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
