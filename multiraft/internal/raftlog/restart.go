package raftlog

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// scanBytesMax bounds one read of RecoverCommit.
const scanBytesMax = 1 << 20

// RecoverCommit returns the commit index with which a replica may restart, given the stored one. It also sets
// lastChange.
//
// The Raft library switches to a configuration when it is applied, and does not campaign while a committed
// change is unapplied. That is safe only if a replica whose log has a change also knows that all earlier changes
// are committed. Otherwise it could campaign with a configuration that is two changes old, whose quorums need
// not intersect the current ones.
//
// The stored commit index can be too old for that, because most appends do not write it. But a
// leader proposes a change only after it has applied the previous one, so the log itself proves that every
// change except the last is committed. Unlike an extra write, this also protects logs from earlier releases.
func (l *Log) RecoverCommit(stored uint64) (uint64, error) {
	commit := stored
	for next := stored + 1; next <= l.last; {
		entries, err := l.engine.Entries(l.r, next, l.last+1, scanBytesMax)
		if err != nil {
			return stored, fmt.Errorf("failed to read the log from entry %d: %w", next, err)
		}
		for _, e := range entries {
			if e.GetType() != raftpb.EntryNormal {
				commit, l.lastChange = max(commit, l.lastChange), e.GetIndex()
			}
		}
		next += uint64(len(entries))
	}
	return commit, nil
}
