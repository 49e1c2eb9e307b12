// Package catchup follows a leader's copies of its range. A copy is a snapshot, and then the log that was written
// meanwhile. If the leader deleted that log, the replica would need another snapshot, and under steady writes it would
// never catch up.
//
//	          Begin             Sent              it has what was committed a moment ago
//	waiting ───────► sending ───────► replaying ───────────────────────────────────────► (forgotten)
//	   ▲                │                 │
//	   └────────────────┴─────────────────┘ the snapshot has failed, the disk cannot keep the log, or nothing arrives
//
// A copy that keeps returning to the start, or falls further behind, is reported as a problem. The package does no I/O,
// and is not safe for concurrent use.
package catchup

import (
	"fmt"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/tracker"
)

// Times are in election timeouts, and are counted in ticks, which stand still while the process does.
const (
	// reportAfter is how long a copy may fail or lose ground before that is a problem. A lack of space rarely passes by
	// itself, so it is reported sooner.
	reportAfter, reportSpaceAfter = 60, 10
	// failuresMin keeps a few long attempts that ended by chance from being a problem.
	failuresMin = 3
)

// stalledAfter is how long the log is kept for a copy that receives none of it. It covers a restart of the receiver.
var stalledAfter = threshold.New("catchup.stalledAfter", 60, 2)

// Copies has the copies of one leader. Reset ends its term.
type Copies struct {
	Range         ids.RangeID
	ElectionTicks int
	Problems      *problem.Board

	now int // ticks
	all []*replica
}

type phase uint8

const (
	waiting   phase = iota // for Raft to request the next snapshot
	sending                // the snapshot is queued or in flight
	cancelled              // the same, but its log is gone
	replaying
)

// replica is the target of a copy.
type replica struct {
	id     uint64
	node   ids.NodeID
	phase  phase
	flight *snapshot.Flight

	index  uint64 // it needs the log after this entry
	target uint64 // it has caught up once it has this entry
	behind uint64 // the fewest entries that it has lacked while replaying

	advancedAt, gainedAt int // when index last rose, and behind last fell
	failures, failedAt   int // of consecutive snapshots, and when the first one failed
	reported             bool
}

func (c *Copies) find(id uint64) *replica {
	if i := slices.IndexFunc(c.all, func(r *replica) bool { return r.id == id }); i >= 0 {
		return c.all[i]
	}
	return nil
}

// Begin records that Raft has requested a snapshot with at least the given index. Sent must follow.
func (c *Copies) Begin(id uint64, node ids.NodeID, index uint64) *snapshot.Flight {
	r := c.find(id)
	if r == nil {
		r = &replica{id: id, node: node}
		c.all = append(c.all, r)
	} else {
		r.flight.Close()
	}
	r.phase, r.flight, r.index, r.target = sending, new(snapshot.Flight), index, index
	return r.flight
}

// Sent records the result of a snapshot. It returns false if Raft no longer waits for this one, and must not be told.
func (c *Copies) Sent(id uint64, f *snapshot.Flight, err error) (awaited bool) {
	r := c.find(id)
	if r == nil || r.flight != f {
		return false
	}
	switch {
	case r.phase == cancelled:
		r.phase = waiting
	case err != nil:
		r.phase = waiting
		c.failed(r, err)
	default:
		if r.failures >= failuresMin {
			c.clear(r)
		}
		r.phase, r.failures, r.behind, r.advancedAt, r.gainedAt = replaying, 0, math.MaxUint64, c.now, c.now
	}
	return true
}

func (c *Copies) failed(r *replica, err error) {
	if snapshot.Busy(err) {
		return
	}
	if r.failures++; r.failures == 1 {
		r.failedAt = c.now
	}
	after, kind := reportAfter, problem.CopyStuck
	if snapshot.LacksSpace(err) {
		after, kind = reportSpaceAfter, problem.CopyNoSpace
	}
	if r.failures >= failuresMin && c.since(r.failedAt) >= after {
		c.report(r, kind.On(r.node, fmt.Sprintf("snapshots of range %d keep failing: %v", c.Range, err)))
	}
}

// since returns the election timeouts that have passed since a tick.
func (c *Copies) since(tick int) int { return (c.now - tick) / c.ElectionTicks }

// Sending reports whether any snapshot is queued or in flight.
func (c *Copies) Sending() bool {
	return slices.ContainsFunc(c.all, func(r *replica) bool { return r.phase == sending || r.phase == cancelled })
}

// LacksSnapshot reports whether a replica needs a snapshot that it has not received yet.
func (c *Copies) LacksSnapshot(id uint64) bool {
	r := c.find(id)
	return r != nil && r.phase != replaying
}

// Hold returns the index after which a copy needs the log, or math.MaxUint64.
func (c *Copies) Hold() uint64 {
	index := uint64(math.MaxUint64)
	for _, r := range c.all {
		if r.phase == sending || r.phase == replaying {
			index = min(index, r.index)
		}
	}
	return index
}

// Tick follows the replicas' progress. truncated is the last deleted entry, and entryBytes the mean size of the others.
func (c *Copies) Tick(v *quiesce.View, truncated uint64, entryBytes int64) {
	c.now++
	c.all = slices.DeleteFunc(c.all, func(r *replica) bool {
		i := slices.IndexFunc(v.Peers, func(p quiesce.Peer) bool { return p.ID == r.id })
		if i < 0 || r.over(&v.Peers[i]) {
			c.end(r)
			return true
		}
		if c.now%c.ElectionTicks == 0 {
			r.target = v.Commit
		}
		if r.phase == sending || r.phase == replaying {
			if match := v.Peers[i].Progress.Match; match > r.index {
				r.flight.FollowLog(int64(match-r.index)*entryBytes, int64(v.Last-match)*entryBytes)
				r.index, r.advancedAt = match, c.now
			} else {
				r.flight.FollowLog(0, int64(v.Last-r.index)*entryBytes)
			}
			c.judge(r, v.Last-r.index, truncated)
		}
		return false
	})
}

// over reports whether a replica has caught up, or has become one that is simply down.
func (r *replica) over(p *quiesce.Peer) bool {
	return p.Progress.State == tracker.StateReplicate && p.Progress.Match >= r.target || r.phase == waiting && !p.Alive
}

// judge gives up an attempt that cannot succeed.
func (c *Copies) judge(r *replica, behind, truncated uint64) {
	switch {
	case r.index < truncated:
		r.flight.Close()
		if r.phase == sending {
			r.phase = cancelled
		} else {
			r.phase = waiting
		}
		c.report(r, problem.CopyRestarted.New(
			fmt.Sprintf("a copy of range %d had to start over, because the disk cannot keep the writes that arrive meanwhile", c.Range)))
	case r.phase == sending: // it has timeouts of its own
	case c.since(r.advancedAt) >= stalledAfter.Get():
		r.flight.Close()
		r.phase = waiting
	case behind < r.behind:
		r.behind, r.gainedAt = behind, c.now
	case c.since(r.gainedAt) >= reportAfter:
		r.behind, r.gainedAt = behind, c.now
		c.report(r, problem.CopyOutpaced.On(r.node,
			fmt.Sprintf("its copy of range %d does not catch up, because the range is written faster than it can follow", c.Range)))
	}
}

// Reset forgets all copies, and cancels their snapshots.
func (c *Copies) Reset() {
	for _, r := range c.all {
		c.end(r)
	}
	c.all = nil
}

func (c *Copies) end(r *replica) {
	r.flight.Close()
	c.clear(r)
}

func (c *Copies) key(r *replica) string {
	return fmt.Sprintf("%s/%d/%d", problem.CopyStuck.Name, c.Range, r.id)
}

// report sets the problem of a copy. Its node is the one that needs attention.
func (c *Copies) report(r *replica, p *pontoonpb.Problem) {
	r.reported = true
	c.Problems.Set(c.key(r), p)
}

func (c *Copies) clear(r *replica) {
	if r.reported {
		r.reported = false
		c.Problems.Set(c.key(r))
	}
}
