package archive

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const largeKeys, largePieces = 240, 24

// largeRange is a cluster of one range, whose nodes divide it into largePieces.
type largeRange struct {
	*leasing
	takes        time.Duration // for each piece
	written      func(n int64) // may be nil
	count, doing atomic.Int64
	most         int64 // guarded by mu: pieces that were written at once
}

func newLargeRange() *largeRange {
	c := &largeRange{leasing: newLeasing(1)}
	for i := range largeKeys {
		c.put(i, 100, 0)
	}
	return c
}

// Write implements Nodes.
func (c *largeRange) Write(ctx context.Context, n ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	var cuts [][]byte
	for i := 0; i < largeKeys && t.DivideAbove > 0; i += largeKeys / largePieces {
		if span := (ids.Span{Start: ids.Next(t.Start), End: t.End}); i > 0 && span.Contains(numbered(i)) {
			cuts = append(cuts, numbered(i))
		}
	}
	if len(cuts) > 0 {
		return &pontoonpb.BackupPiece{Cuts: cuts}, nil
	}
	c.mu.Lock()
	c.most = max(c.most, c.doing.Add(1))
	c.mu.Unlock()
	defer c.doing.Add(-1)
	if time.Sleep(c.takes); ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if n := c.count.Add(1); c.written != nil {
		c.written(n)
	}
	return c.leasing.Write(ctx, n, t)
}

func (c *largeRange) run(ctx context.Context) (*Manifest, Progress, error) {
	var last Progress
	o := c.options()
	o.Nodes, o.Progress = c, func(p Progress) { last = p }
	m, err := c.a.Run(ctx, o)
	return m, last, err
}

func TestLargeRangeIsDivided(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLargeRange()
		c.takes = time.Second
		for _, changed := range []int{largePieces, 1} {
			m, p, err := c.run(t.Context())
			if err != nil || m.Changed() != changed || p.Done != largePieces || p.Total != largePieces || c.most != 2*perNode {
				t.Fatalf("manifest %+v, progress %+v, %d pieces at once: %v", m, p, c.most, err)
			}
			c.wantRestores(t, c.a)
			c.put(7, 10, 0)
		}
	})
}

func TestLargeRangeResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLargeRange()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		const before = 17
		c.takes, c.written = 2*noteEvery, func(n int64) {
			if n == before {
				cancel()
			}
		}
		if _, _, err := c.run(ctx); err == nil {
			t.Fatal("the backup was not interrupted")
		}
		c.written = nil
		c.count.Store(0)
		// It may lose the pieces that were in flight, and those that had just been finished.
		if m, _, err := c.run(t.Context()); err != nil || m.Changed() != largePieces || c.count.Load() > largePieces-before+2*c.most {
			t.Fatalf("the second attempt has written %d pieces: %v", c.count.Load(), err)
		}
		c.wantRestores(t, c.a)
	})
}

func TestLargeRangeRestoresInShares(t *testing.T) {
	longtest.Skip(t)
	c := newLargeRange()
	if _, _, err := c.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	h, r := prepare(t, c.a, 0, BumpDefault), ring{nodes: 6, replicas: 3, rangeBytes: 1 << 10}
	for node := range r.nodes {
		got := r.restore(t, h, node)
		if keys := got.Keys; keys < largeKeys*4/10 || keys > largeKeys*6/10 {
			t.Errorf("node %d has %d of %d keys, want half", node, keys, largeKeys)
		}
	}
}

// disjointRanges is a cluster whose ranges have three nodes each, and share none. Every key is a piece, which takes a
// second. A node writes perNode pieces at once.
type disjointRanges struct {
	*leasing
	writing map[ids.NodeID]chan struct{}
}

func newDisjointRanges(ranges int) *disjointRanges {
	c := &disjointRanges{leasing: newLargeRange().leasing, writing: map[ids.NodeID]chan struct{}{}}
	for i := 1; i < ranges; i++ {
		c.splitLocked(numbered(i * largeKeys / ranges))
	}
	for _, r := range c.parts {
		for _, node := range c.Writers(r.desc) {
			c.writing[node] = make(chan struct{}, perNode)
		}
	}
	return c
}

// Writers implements Nodes.
func (c *disjointRanges) Writers(d *ids.Descriptor) []ids.NodeID {
	first := 3 * ids.NodeID(d.ID)
	return []ids.NodeID{first, first + 1, first + 2}
}

// Write implements Nodes.
func (c *disjointRanges) Write(ctx context.Context, n ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	if t.DivideAbove > 0 {
		inside := ids.Span{Start: ids.Next(t.Start), End: t.End}
		var cuts [][]byte
		for i := 1; i < largeKeys; i++ {
			if inside.Contains(numbered(i)) {
				cuts = append(cuts, numbered(i))
			}
		}
		return &pontoonpb.BackupPiece{Cuts: cuts}, nil
	}
	c.writing[n] <- struct{}{}
	defer func() { <-c.writing[n] }()
	time.Sleep(time.Second)
	return c.leasing.Write(ctx, n, t)
}

func TestLargeRangesAreWrittenConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ranges, followers = 4, 2
		c := newDisjointRanges(ranges)
		o := c.options()
		o.Nodes = c
		began := time.Now()
		m, err := c.a.Run(t.Context(), o)
		if err != nil || m.Changed() != largeKeys {
			t.Fatalf("manifest %+v: %v", m, err)
		}
		const shortest = largeKeys * time.Second / (ranges * followers * perNode)
		if took := time.Since(began); took > 2*shortest {
			t.Errorf("the backup took %v, and would take %v if all followers were always busy", took, shortest)
		}
		c.wantRestores(t, c.a)
	})
}

// badCutter responds to every request with the same cuts.
type badCutter struct {
	*cluster
	cuts [][]byte
}

func (c badCutter) Write(context.Context, ids.NodeID, *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	return &pontoonpb.BackupPiece{Cuts: c.cuts}, nil
}

func TestInvalidCutsFailBackup(t *testing.T) {
	for _, cuts := range [][][]byte{{worldKey(2)}, {worldKey(2), worldKey(1)}, {ids.UserSpace.End}} {
		c, a := inMemory()
		c.write(3)
		o := c.options()
		o.Nodes = badCutter{c, cuts}
		if _, err := a.Run(t.Context(), o); err == nil {
			t.Errorf("cuts %q: made a backup of the files %v", cuts, slices.Collect(maps.Keys(filesOf(t, a))))
		}
	}
}
