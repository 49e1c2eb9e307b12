// Package raftlog has a replica's log as Raft reads it, and decides when its old entries are deleted. It reads the
// engine but never writes it: the caller passes appends and truncations to its log writer. Nothing in the package
// is safe for concurrent use.
package raftlog

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Log is a group's log as raft reads it (raft.Storage): the engine's log with its newest part in memory.
// It belongs to the worker that holds the group.
//
//	                    tail in memory
//	 truncated       ┌─────────────────────┐
//	     │           │                     │
//	─────┴───────────┴──────────┬──────────┴──── index
//	 gone   in the engine        applied   last: handed to the log writer
//
// Raft itself keeps entries until it learns that they are durable. So an entry is looked up here only when
// the engine has it. The tail serves reads that come soon: by Apply, and for followers that are slightly
// behind.
type Log struct {
	engine *storage.Engine
	r      ids.RangeID

	// The caller keeps these up to date.
	Hard    *raftpb.HardState // as of the start of Raft
	Conf    *raftpb.ConfState // the last applied configuration
	Applied storage.EntryID   // the last applied entry
	Leads   func() bool       // whether Raft is the leader at this instant; nil: never
	// OneEntry limits Entries to one, while Raft reads for an append that will not be sent.
	OneEntry bool

	truncated  storage.EntryID
	last       uint64 // last index that the log writer got; truncated.Index if the log is empty
	lastChange uint64 // see LastChange

	tail      []*raftpb.Entry // contiguous, ends at last, or is empty
	tailBytes int64
	// runs has the terms of all indexes from runs[0].index to last. Each element is the first index of a
	// term. Terms change rarely, so a lookup of a term hardly ever needs the engine.
	runs []termRun

	backlog backlog
}

// TailBytesMax bounds the applied entries in memory that are kept for followers.
const TailBytesMax = 1 << 20

type termRun struct{ index, term uint64 }

// New returns the log of a stored replica.
func New(e *storage.Engine, s *storage.RangeState, hard *raftpb.HardState) *Log {
	l := &Log{engine: e, r: s.Descriptor.ID, Hard: hard, Conf: s.ConfState}
	l.Applied = storage.EntryID{Term: s.Applied.Term, Index: s.Applied.Index}
	l.Reset(s.Truncated)
	l.last = max(s.Last, s.Truncated.Index)
	if l.last > l.truncated.Index {
		l.runs = nil // the terms in between are not known
	}
	return l
}

// Last returns the last index that the log writer has received.
func (l *Log) Last() uint64 { return l.last }

// Truncated returns the index of the last deleted entry.
func (l *Log) Truncated() uint64 { return l.truncated.Index }

// LastChange returns the index of the last configuration change. It omits changes that were committed at startup.
func (l *Log) LastChange() uint64 { return l.lastChange }

// TailBytes returns the size of the entries in memory.
func (l *Log) TailBytes() int64 { return l.tailBytes }

// Reset makes the log empty after an entry, at the start or for a snapshot.
func (l *Log) Reset(at storage.EntryID) {
	l.truncated, l.last = at, at.Index
	l.tail, l.tailBytes = nil, 0
	l.runs = []termRun{{at.Index, at.Term}}
}

// Append adds entries that are on the way to the log writer. They may overwrite the end of the log.
func (l *Log) Append(ents []*raftpb.Entry) {
	first := ents[0].GetIndex()
	if first <= l.last {
		l.Cut(first)
	}
	for _, e := range ents {
		if n := len(l.runs); n == 0 || l.runs[n-1].term != e.GetTerm() {
			l.runs = append(l.runs, termRun{e.GetIndex(), e.GetTerm()})
		}
		if e.GetType() != raftpb.EntryNormal {
			l.lastChange = e.GetIndex()
		}
		l.tailBytes += EntryBytes(e)
	}
	l.tail = append(l.tail, ents...)
	l.last = ents[len(ents)-1].GetIndex()
}

// Cut removes the entries from index first on.
func (l *Log) Cut(first uint64) {
	for n := len(l.runs); n > 0 && l.runs[n-1].index >= first; n-- {
		l.runs = l.runs[:n-1]
	}
	if len(l.tail) > 0 {
		from := l.tail[0].GetIndex()
		keep := 0
		if first > from {
			keep = int(first - from)
		}
		for _, e := range l.tail[keep:] {
			l.tailBytes -= EntryBytes(e)
		}
		clear(l.tail[keep:])
		l.tail = l.tail[:keep]
	}
	l.last = first - 1
}

// DropTail removes entries up to and including an index from the tail. If it removes many, the rest moves to
// a new array.
func (l *Log) DropTail(index uint64) {
	if len(l.tail) == 0 || index < l.tail[0].GetIndex() {
		return
	}
	n := min(int(index-l.tail[0].GetIndex())+1, len(l.tail))
	for i, e := range l.tail[:n] {
		l.tailBytes -= EntryBytes(e)
		l.tail[i] = nil
	}
	l.tail = l.tail[n:]
	if len(l.tail) == 0 {
		l.tail = nil
	}
}

// TrimTail drops applied entries from memory. Up to TailBytesMax, it keeps those after needed(), the lowest index
// that a follower has.
func (l *Log) TrimTail(needed func() uint64) {
	if len(l.tail) == 0 || l.tail[0].GetIndex() > l.Applied.Index {
		return
	}
	upTo := l.Applied.Index
	if l.tailBytes < TailBytesMax {
		upTo = min(upTo, needed())
	}
	l.DropTail(upTo)
}

// truncate records that the log is deleted up to and including an entry.
func (l *Log) truncate(to storage.EntryID) {
	l.DropTail(to.Index)
	i := sort.Search(len(l.runs), func(i int) bool { return l.runs[i].index > to.Index })
	if i > 0 {
		l.runs = append([]termRun{{to.Index, to.Term}}, l.runs[i:]...)
		if len(l.runs) > 1 && l.runs[1].term == to.Term {
			l.runs = append(l.runs[:1], l.runs[2:]...)
		}
	}
	l.truncated = to
}

// EntryBytes returns the size of an entry, including an estimate of its overhead.
func EntryBytes(e *raftpb.Entry) int64 { return int64(len(e.GetData())) + 64 }

// InitialState implements raft.Storage.
func (l *Log) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	return l.Hard, raftpb.EnsureConfState(l.Conf), nil
}

// Entries implements raft.Storage. The caller owns the returned slice. Raft keeps it in the messages that
// request an Apply, and counts its bytes again afterwards. The tail may have dropped the entries by then.
func (l *Log) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	if lo <= l.truncated.Index {
		return nil, raft.ErrCompacted
	}
	if hi > l.last+1 {
		return nil, raft.ErrUnavailable
	}
	if l.OneEntry {
		hi = min(hi, lo+1)
	}
	if len(l.tail) == 0 || lo < l.tail[0].GetIndex() {
		// A leader reads applied entries only to send them, and can do without.
		if lo <= l.Applied.Index && l.Leads != nil && l.engine.IO.Cold() && l.Leads() {
			if ents, ok := l.backlog.entries(l, lo, hi, maxSize); ok {
				return ents, nil
			}
		}
		ents, err := l.engine.Entries(l.r, lo, hi, maxSize)
		return ents, l.check(err)
	}
	from := lo - l.tail[0].GetIndex()
	return limitSize(l.tail[from:hi-l.tail[0].GetIndex()], maxSize), nil
}

// limitSize returns a copy of the first entries that fit into maxSize, and at least one.
func limitSize(ents []*raftpb.Entry, maxSize uint64) []*raftpb.Entry {
	var size uint64
	for i, e := range ents {
		if size += uint64(EntryBytes(e)); size > maxSize && i > 0 {
			return slices.Clone(ents[:i])
		}
	}
	return slices.Clone(ents)
}

// Term implements raft.Storage.
func (l *Log) Term(i uint64) (uint64, error) {
	switch {
	case i == l.truncated.Index:
		return l.truncated.Term, nil
	case i < l.truncated.Index:
		return 0, raft.ErrCompacted
	case i > l.last:
		return 0, raft.ErrUnavailable
	}
	for _, v := range slices.Backward(l.runs) {
		if v.index <= i {
			return v.term, nil
		}
	}
	term, err := l.engine.Term(l.r, i)
	if err == nil && i == l.last {
		l.runs = []termRun{{i, term}} // this term is looked up again and again
	}
	return term, l.check(err)
}

// check returns raft's own errors, and panics for all others, as raft would. If a log cannot be read or has a
// gap, the caller stops the replica.
func (l *Log) check(err error) error {
	if err != nil && !errors.Is(err, raft.ErrCompacted) {
		panic(fmt.Errorf("failed to read the log: %w", err))
	}
	return err
}

// LastIndex implements raft.Storage. Raft calls it only when it holds no entries itself. Then everything that
// the log writer got is durable.
func (l *Log) LastIndex() (uint64, error) { return l.last, nil }

// FirstIndex implements raft.Storage.
func (l *Log) FirstIndex() (uint64, error) { return l.truncated.Index + 1, nil }

// Snapshot implements raft.Storage. The data is sent separately. Its sender uses the state at the time when
// it begins, which is this one or a later one.
func (l *Log) Snapshot() (*raftpb.Snapshot, error) {
	at := l.Applied
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		Index: new(at.Index), Term: new(at.Term), ConfState: raftpb.EnsureConfState(l.Conf),
	}}, nil
}
