package catalog

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Job is a long task that an operator has requested, or a pin that protects its result from rebalancing.
type Job struct {
	ID       uint64
	Kind     string
	Range    ids.RangeID
	From, To ids.NodeID
	Created  time.Time
	// Other is the right range of a merge.
	Other ids.RangeID
	// Start and End are the addressed keys that a pin or a scatter covers. Unlike a range ID, they outlast splits.
	Start, End string
	// Until is when a pin expires. It is zero for other jobs.
	Until time.Time
}

// The kinds of jobs.
const (
	// JobMove replaces the replica on From by one on To.
	JobMove = "move"
	// JobMerge moves the range Other to the nodes of Range, and merges the two.
	JobMerge = "merge"
	// JobScatter spreads the ranges of a span evenly over the nodes.
	JobScatter = "scatter"

	// JobKeepSplit is a pin that keeps the ranges of a span from being merged.
	JobKeepSplit = "keep-split"
	// JobPin also keeps their replicas in place.
	JobPin = "pin"
	// JobPinLeader also keeps their leaders on To.
	JobPinLeader = "pin-leader"
)

// Span returns the keys that a pin or a scatter covers.
func (j *Job) Span() ids.Span { return ids.Span{Start: []byte(j.Start), End: []byte(j.End)} }

// IsPin reports whether the job has an expiry, and no work of its own.
func (j *Job) IsPin() bool { return !j.Until.IsZero() }

// putJob adds a job. A job with a span replaces an older one of the same kind and span.
func (k *Catalog) putJob(j Job) (Result, []Record) {
	var records []Record
	for _, old := range k.Jobs() {
		if j.End != "" && old.Kind == j.Kind && old.Start == j.Start && old.End == j.End {
			records = append(records, k.deleteJob(old.ID))
		}
	}
	j.ID = k.nextJob
	k.nextJob++
	k.jobs[j.ID] = j
	return Result{Job: j.ID}, append(records, k.counters(), jobRecord(j))
}

func (k *Catalog) deleteJob(id uint64) Record {
	delete(k.jobs, id)
	return record(kindJob, key64(id), nil)
}
