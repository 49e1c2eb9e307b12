package raftlog

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	chunkBytes = 4 << 20 // what Raft may have in flight to one follower
	chunksMax  = 8       // each lagging follower needs one
	// chunkLife frees the entries of a follower that has stopped asking for them.
	chunkLife = time.Second
)

// backlog reads applied entries for lagging followers off the worker. These entries never change. Until they are read,
// Raft gets none and sends an empty append. It asks again with the next proposal, acknowledgment or heartbeat.
type backlog struct{ chunks []*chunk }

type chunk struct {
	first   uint64
	entries atomic.Pointer[[]*raftpb.Entry] // nil: being read; empty: failed or expired
}

// entries is Log.Entries for an applied index lo. If ok is false, the caller has to read the engine itself.
func (b *backlog) entries(l *Log, lo, hi, maxSize uint64) (_ []*raftpb.Entry, ok bool) {
	for i, c := range b.chunks {
		switch read := c.entries.Load(); {
		case read == nil && lo == c.first:
			return nil, true
		case read == nil || lo < c.first:
		case lo-c.first < uint64(len(*read)):
			rest := (*read)[lo-c.first:]
			ents := limitSize(rest[:min(uint64(len(rest)), hi-lo)], maxSize)
			if len(ents) == len(rest) {
				c.free()
				b.chunks = slices.Delete(b.chunks, i, i+1)
			}
			return ents, true
		case lo == c.first:
			b.chunks = slices.Delete(b.chunks, i, i+1)
			return nil, false
		}
	}
	return nil, b.start(l, lo)
}

// start reads the chunk that begins at an index.
func (b *backlog) start(l *Log, first uint64) bool {
	c, end := &chunk{first: first}, l.Applied.Index+1
	read := func(int) {
		ents, _ := l.engine.Entries(l.r, first, end, chunkBytes) // the worker repeats a failed read
		c.entries.Store(&ents)
		time.AfterFunc(chunkLife, c.free)
	}
	if !l.engine.Reads.Go(diskread.Flow{Range: l.r, Class: diskread.Replication}, 1, read, nil) {
		return false
	}
	b.chunks = append(b.chunks[max(0, len(b.chunks)+1-chunksMax):], c)
	return true
}

func (c *chunk) free() { c.entries.Store(new([]*raftpb.Entry)) }
