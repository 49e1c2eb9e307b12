package storage

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// Tombstones take at most tombstonePerKeyByte times the size of their engine keys before compression, and at most
	// tombstonePerTableByte times that of the tables with those keys. They are written to the upper levels, which have
	// smaller blocks and store sequence numbers. TestCostOfDeletion checks both bounds.
	tombstonePerKeyByte   = 1.125
	tombstonePerTableByte = 2
	// smallDeletionBytes needs no reserve of its own, because it fits the fixed one of any disk.
	smallDeletionBytes = 64 << 10

	// deletionReserveName is a value of the node that Deletion.Reserve sets to 1. Earlier releases ignore it.
	deletionReserveName = "deletion-reserve"
)

// Deletion estimates the cost of deletion: the disk space that deleting all keys would take. A deletion writes a tombstone
// for each key, and frees nothing until the history is compacted. With small values, no fixed reserve covers that.
//
// Tables know the size of their keys, but not which of their records are live. So the estimate assumes that the live
// keys are the most expensive ones. Memtables do not count, because their WALs take more space than their tombstones would.
type Deletion struct {
	e        *Engine
	reserved atomic.Bool // is durable
	stale    atomic.Bool // the tables have changed since the estimate
	loaded   atomic.Bool // the first estimate has waited for Pebble's statistics

	updating   sync.Mutex
	estimate   atomic.Pointer[deletionEstimate]
	lacksBytes atomic.Int64
}

// A deletionEstimate does not change once it is published.
type deletionEstimate struct {
	liveKeys int64
	bytes    int64
	versions []tableCost // of the tables with user keys
	// incomplete means that it leaves out tables whose statistics were not loaded yet.
	incomplete bool
}

// tableCost is the cost of deleting the records of one table.
type tableCost struct {
	first, last []byte  // engine keys
	perKey      float64 // before compression
	all         float64
}

func newDeletion(e *Engine) *Deletion {
	d := &Deletion{e: e}
	d.stale.Store(true)
	d.estimate.Store(new(deletionEstimate))
	return d
}

// Reserve makes Engine.DiskFree leave out the cost of deletion from now on, also after a restart.
func (d *Deletion) Reserve() error {
	if d.reserved.Load() {
		return nil
	}
	if err := d.e.SetNodeValue(deletionReserveName, []byte{1}); err != nil {
		return err
	}
	d.reserved.Store(true)
	return nil
}

// Reserved reports whether Reserve has been called.
func (d *Deletion) Reserved() bool { return d.reserved.Load() }

// Bytes returns the cost of deletion, as of the last Engine.FollowSpace.
func (d *Deletion) Bytes() int64 { return d.estimate.Load().bytes }

func (d *Deletion) reservedBytes() int64 {
	if !d.Reserved() {
		return 0
	}
	return d.Bytes()
}

// LacksBytes returns how much disk space had to be freed before all keys could be deleted safely, as of the last
// Engine.FollowSpace. It is 0 unless other files have taken the reserve.
func (d *Deletion) LacksBytes() int64 { return d.lacksBytes.Load() }

func (d *Deletion) compareWith(disk diskSpace) {
	var lacks int64
	if cost := d.reservedBytes(); cost > 0 {
		// A node overshoots its limit a little, so a full one has less than the whole fixed reserve.
		lacks = max(cost+disk.reserve/2-disk.free, 0)
	}
	d.lacksBytes.Store(lacks)
}

// SpanBytes estimates the cost of deleting the live keys of a span of user keys, wherever its data is stored.
func (d *Deletion) SpanBytes(span ids.Span, liveKeys int64) int64 {
	start, end := appendPrefix(nil, span.Start), appendPrefix(nil, span.End)
	var overlapping []tableCost
	for _, t := range d.estimate.Load().versions {
		if bytes.Compare(t.first, end) < 0 && bytes.Compare(t.last, start) >= 0 {
			overlapping = append(overlapping, t)
		}
	}
	return costOfKeys(overlapping, liveKeys)
}

// BytesPerKey returns the average cost of deleting a live key.
func (d *Deletion) BytesPerKey() float64 {
	estimate := d.estimate.Load()
	return float64(estimate.bytes) / float64(max(estimate.liveKeys, 1))
}

// follow updates the estimate. After a restart, Pebble loads the statistics of its tables in the background. Without them,
// a full node would report free space, so the first estimate waits for them.
func (d *Deletion) follow(liveKeys int64) {
	d.update(liveKeys)
	for wait := time.Millisecond; !d.loaded.Load() && d.estimate.Load().incomplete && wait < estimateTimeout/2; wait *= 2 {
		if !clock.Sleep(d.e.working, wait) {
			return
		}
		d.update(liveKeys)
	}
	d.loaded.Store(true)
}

func (d *Deletion) update(liveKeys int64) {
	d.updating.Lock()
	defer d.updating.Unlock()
	if stale := d.stale.Swap(false); !stale && liveKeys == d.estimate.Load().liveKeys {
		return
	}
	tables, pin, err := summarizeTables(d.e)
	if err != nil {
		return // the engine has failed, and its commits report why
	}
	defer pin.Close()

	var incomplete bool
	var systemBytes float64
	var versions, leaseIndex []tableCost
	for i := range tables {
		t := &tables[i]
		switch {
		case !t.estimated:
			incomplete = true
			d.stale.Store(true)
		case t.records <= t.deletions:
		case t.last[0] == classSystem:
			systemBytes += t.deletionCost().all
		case t.first[0] <= classUser:
			versions = append(versions, t.deletionCost())
		case t.last[0] == classKeyed:
			leaseIndex = append(leaseIndex, t.deletionCost())
		}
	}
	mostExpensiveFirst := func(a, b tableCost) int { return cmp.Compare(b.perKey, a.perKey) }
	slices.SortStableFunc(versions, mostExpensiveFirst)
	slices.SortStableFunc(leaseIndex, mostExpensiveFirst)
	total := int64(systemBytes) + costOfKeys(versions, liveKeys) + costOfKeys(leaseIndex, liveKeys)
	d.estimate.Store(&deletionEstimate{
		liveKeys: liveKeys, bytes: max(total-smallDeletionBytes, 0), versions: versions, incomplete: incomplete,
	})
}

// deletionCost leaves out Pebble's own tombstones, which need no deletion.
func (t *tableSummary) deletionCost() tableCost {
	perKey := tombstonePerKeyByte * float64(t.keyBytes) / float64(t.records)
	uncompressed := perKey * float64(t.records-t.deletions)
	return tableCost{first: t.first, last: t.last, perKey: perKey, all: min(uncompressed, tombstonePerTableByte*float64(t.fileBytes))}
}

// costOfKeys returns the most that deleting a number of keys from some tables can cost. The tables are sorted by their
// cost per key, from high to low.
func costOfKeys(tables []tableCost, keys int64) int64 {
	var total float64
	left := float64(keys)
	for _, t := range tables {
		cost := min(t.all, left*t.perKey)
		total += cost
		left = max(left-cost/t.perKey, 0)
	}
	return int64(total)
}
