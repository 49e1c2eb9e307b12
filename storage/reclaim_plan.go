package storage

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// These are ratios of garbage to live data. Freeing one byte at a ratio of r copies 1/r bytes.
const (
	// plentyRatio is the garbage that an engine with plenty of space allows. Under random overwrites, the spans that
	// are due have twice the average, so freeing a byte then copies one byte.
	plentyRatio = 0.5
	// cheapRatio makes a span due whatever the total is, such as that of a removed replica or of a deleted prefix. It is
	// well above what random overwrites reach.
	cheapRatio = 3
	// cleanRatio is the garbage that is never worth a rewrite, not even for a full node or a defragmentation.
	cleanRatio = 0.01
)

// Each step flushes the memtable, and compacts L0 into the level below, which is about as large. So sizes are in memtables.
const (
	// stepMemTables limits what one step copies, so that those costs are a small part of it.
	stepMemTables = 4
	// A step or a flush has to free a quarter of a memtable, or a sixty-fourth if that space is needed.
	cheapStepDivisor = 4
	leastStepDivisor = 64
)

// leastGain returns how many bytes are worth a step or a flush.
func leastGain(memTable int64, spaceNeeded bool) int64 {
	if spaceNeeded {
		return memTable / leastStepDivisor
	}
	return memTable / cheapStepDivisor
}

// space says how much garbage an engine has, and how much it can afford. All sizes are bytes on the disk.
type space struct {
	memTable int64
	live     int64
	garbage  int64
	// room is what can be added until the node counts as full, within disk and quota. It is negative on a full node.
	room int64
	// limitedByDisk is set if the disk is tight, or leaves less room than the quota.
	limitedByDisk        bool
	spare, free, reserve int64 // see diskSpace
	// pinned is what will be freed anyway: files that open views keep on the disk, or that running compactions replace.
	pinned int64

	// diskMustGain is set if steps are of no use unless the disk gains space. While the quota is the limit, the background
	// work makes room even if it does not.
	diskMustGain bool
	// retained forbids steps for now, because the last ones have freed nothing; see retentionDetector.
	retained bool
	// probing is set while views keep the files of a step that is to show whether that is still so.
	probing      bool
	stepHalvings int
}

// measureSpace compares a survey with the disk and the quota.
func (e *Engine) measureSpace(s *survey) space {
	disk := e.measureDisk()
	sp := space{memTable: e.memTableBytes(), spare: disk.spare, free: disk.free, reserve: disk.reserve}
	sp.live, sp.garbage = s.sum(func(s *slab) bool { return !s.local() })
	sp.pinned = e.pinnedBytes()
	quotaRoom := e.quotaRoom()
	sp.room = min(disk.room+sp.pinned, quotaRoom)
	sp.limitedByDisk = disk.tight || disk.room < quotaRoom
	return sp
}

// pinnedBytes measures space.pinned. Pebble's metrics leave out the blob files that views pin.
func (e *Engine) pinnedBytes() int64 {
	m := e.db.Metrics()
	total := m.Total()
	liveFiles := total.TablesSize - int64(total.VirtualTablesSize) + int64(m.Table.BackingTableSize+m.BlobFiles.LiveSize)
	return max(e.disk.sums.tableBytes()-liveFiles, 0)
}

// allowance returns how much garbage may stay. Near a limit, that is half of what the live data leaves. The other half is
// for the writes that arrive while garbage is freed.
func (sp space) allowance() int64 {
	leftByLiveData := sp.room + sp.garbage
	return min(int64(plentyRatio*float64(sp.live)), leftByLiveData/2)
}

// short reports whether a few flushes could make the node full.
func (sp space) short() bool { return sp.room < stepMemTables*sp.memTable }

// urgent reports whether garbage has to be freed without pauses, because it takes the room or keeps growing.
func (sp space) urgent() bool {
	return sp.garbage > sp.room || float64(sp.garbage) > 2*plentyRatio*float64(sp.live)
}

// stepBytes returns how much one step may copy. The other half of the spare space is for flushes and compactions.
func (sp space) stepBytes() int64 {
	return min(sp.spare/2, stepMemTables*sp.memTable) >> sp.stepHalvings
}

// fits reports whether a slab can be rewritten without a risk of running out of disk space, which would stop the node. Tables
// are sized so that they fit (fit.go), unless an earlier release wrote them, or other files have taken the reserve.
func (sp space) fits(s *slab) bool { return s.live() <= sp.free/2 }

// blocked reports whether further copies must wait for open views, because they could fill the disk.
func (sp space) blocked() bool { return sp.probing || sp.pinned > sp.spare/2 }

// A demand says which steps are worth taking.
type demand struct {
	ratio        float64 // the least garbage per live byte, in each slab
	garbageBytes int64   // the least garbage in the whole step
	// local includes Raft's logs. Pebble deletes their tables by itself, once further writes push the truncations down.
	local bool
	skip  []pebble.KeyRange
}

// demand returns the demand of the background work.
func (sp space) demand() demand {
	d := demand{ratio: cheapRatio, garbageBytes: leastGain(sp.memTable, false), local: sp.short()}
	if sp.garbage > sp.allowance() {
		d.ratio = cleanRatio
		d.garbageBytes = leastGain(sp.memTable, sp.short())
	}
	d.garbageBytes >>= sp.stepHalvings
	return d
}

func (d demand) accepts(s *slab) bool {
	if slices.ContainsFunc(d.skip, s.overlaps) {
		return false
	}
	if s.obsolete {
		return true
	}
	dirty := float64(s.garbage()) > d.ratio*float64(s.live())
	return dirty && (d.local || !s.local())
}

// plan returns the run of slabs that frees the most garbage per byte that it writes, or nil if none meets the demand.
// A run of one slab may exceed stepBytes, as long as it fits the free space.
func (s *survey) plan(d demand, sp space) *step {
	accepted := make([]bool, len(s.slabs))
	for i := range s.slabs {
		accepted[i] = d.accepts(&s.slabs[i]) && sp.fits(&s.slabs[i])
	}
	bestFrom, bestTo := 0, 0
	bestYield := 0.0
	for from := range s.slabs {
		var live, garbage int64
		obsolete := false
		for to := from; to < len(s.slabs) && accepted[to]; to++ {
			live += s.slabs[to].live()
			if to > from && live > sp.stepBytes() {
				break
			}
			garbage += s.slabs[to].garbage()
			if s.slabs[to].obsolete {
				obsolete = true
				garbage += s.slabs[to].live() // so that the run includes it
			}
			yield := float64(garbage+1) / float64(live+sp.memTable)
			if yield > bestYield && (obsolete || garbage >= d.garbageBytes) {
				bestFrom, bestTo = from, to+1
				bestYield = yield
			}
		}
	}
	if bestTo == 0 {
		return nil
	}
	return s.stepOver(bestFrom, bestTo)
}
