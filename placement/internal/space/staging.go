package space

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A replica that has fallen behind receives a snapshot beside its old data. The space that a node can be relied on to
// have for that is its staging space, which limits the size of its ranges.

// Disk has a node's reported space. Capacity and Free are within its quota, if it has one. Size is that of the whole
// disk, or 0 if it is unknown.
type Disk struct{ Size, Capacity, Free uint64 }

// Staging returns the node's staging space, or 0 if its capacity is unknown.
//
// Other programs may fill a disk while its node is down, and a range without quorum cannot be split. So this counts
// only on what the disk can spare at the default freeMin, however empty it is. Only the node itself fills a quota, so
// all that is left of one counts.
func (d Disk) Staging() uint64 {
	if d.Capacity == 0 {
		return 0
	}
	size := cmp.Or(d.Size, d.Capacity)
	atFreeMin := diskio.Spare(atDefaultFreeMin(size), size)
	now := diskio.Spare(d.Free, d.Capacity)
	// Even a full node lends half of its reserve. Smaller ranges would gain nothing, and a full disk would shatter them.
	least := min(diskio.Reserve(size)/2, atDefaultFreeMin(d.Capacity))
	return max(uint64(min(atFreeMin, now)), least)
}

func atDefaultFreeMin(capacity uint64) uint64 {
	return uint64(setting.FreeMin.Default * float64(capacity))
}

const (
	// raiseAfter outlasts the daily cycles of history, garbage and backups.
	raiseAfter = 24 * time.Hour
	// significant is the ratio of two sizes at which a record is rewritten. It keeps writes to the catalog rare.
	significant = 1.125
)

// Staged is the record of a node's staging space.
type Staged struct {
	// Bytes is the least that the node has had lately.
	Bytes uint64 `json:"bytes"`
	// Capacity is the size of its disk or quota at that time.
	Capacity uint64 `json:"capacity"`
}

// Records are stored as a cluster setting, so that a new placement leader knows the nodes that are down.
type Records map[ids.NodeID]Staged

// ParseRecords reads the setting. An invalid value counts as none, and is replaced by the next update.
func ParseRecords(raw []byte) Records {
	var records Records
	if json.Unmarshal(raw, &records) != nil {
		return nil
	}
	return records
}

// Encode returns the value of the setting, which is empty if there are no records.
func (r Records) Encode() []byte {
	if len(r) == 0 {
		return nil
	}
	raw, _ := json.Marshal(r) // integers always have a JSON form
	return raw
}

// Recorder decides when records change. A record falls at once, and rises only after a day or when the disk or the
// quota is enlarged. So ranges do not merge and split in turn as free space comes and goes. The zero value is ready.
type Recorder struct {
	// tightAt is when each node last had no more than its record.
	tightAt map[ids.NodeID]time.Duration
}

// Update returns the records of the members in disks. A member whose disk is unknown keeps its record.
func (r *Recorder) Update(now time.Duration, stored Records, disks map[ids.NodeID]Disk) Records {
	records := Records{}
	tightAt := map[ids.NodeID]time.Duration{}
	for id, disk := range disks {
		record, recorded := stored[id]
		since, seen := r.tightAt[id]
		staging := disk.Staging()
		if !seen || !exceeds(staging, record.Bytes) {
			since = now
		}
		enlarged := exceeds(disk.Capacity, record.Capacity)
		falls := exceeds(record.Bytes, staging)
		rises := enlarged || now-since >= raiseAfter
		outdated := !recorded || falls || rises
		if staging > 0 && outdated {
			record = Staged{Bytes: staging, Capacity: disk.Capacity}
		}
		if record.Bytes > 0 {
			records[id] = record
			tightAt[id] = since
		}
	}
	r.tightAt = tightAt
	return records
}

func exceeds(a, b uint64) bool { return float64(a) > significant*float64(b) }
