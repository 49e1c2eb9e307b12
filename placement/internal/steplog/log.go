// Package steplog records what rebalancing has done: the last changes of ranges, the steps and bytes of the last day by
// cause, and since when the cluster is at rest.
//
// The placement leader owns a Log and stores it with the cluster's events, where its successor finds it. The size of a
// Log does not depend on the number of ranges. It contains no keys.
package steplog

import (
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Operator is the cause of the steps that operators request. Every other cause is the name of a scheduler.
const Operator = "operator"

const (
	// changesMax limits all changes, and rangeChangesMax those of one range.
	changesMax      = 1000
	rangeChangesMax = 8
	// transfersMax limits the routine leader transfers among the changes. They are cheap and frequent, and would displace moves.
	transfersMax = 200
	// reasonMax limits the bytes of a reason.
	reasonMax = 200
)

// kind is the kind of a change. The values are stored, and part of the API.
type kind string

const (
	kindCopy     kind = "copy" // a learner was added; its promotion turns the change into a move or an addition
	kindMove     kind = "move"
	kindAdd      kind = "add"
	kindCancel   kind = "cancel" // a learner was removed again
	kindRemove   kind = "remove"
	kindSplit    kind = "split"
	kindMerge    kind = "merge"
	kindTransfer kind = "transfer"
)

// change is a change of one range.
type change struct {
	At     int64         `json:"at"` // Unix milliseconds
	Kind   kind          `json:"kind"`
	Range  ids.RangeID   `json:"range"`
	Others []ids.RangeID `json:"others,omitempty"` // created by a split, or absorbed by a merge; never modified
	From   ids.NodeID    `json:"from,omitempty"`
	To     ids.NodeID    `json:"to,omitempty"`
	Bytes  uint64        `json:"bytes,omitempty"`
	Cause  string        `json:"cause"`
	Reason string        `json:"reason"`
}

// routine reports whether a change is a leader transfer that no operator has asked for.
func (c *change) routine() bool { return c.Kind == kindTransfer && c.Cause != Operator }

func (c *change) concerns(id ids.RangeID) bool { return c.Range == id || slices.Contains(c.Others, id) }

// Log is the record. It is not safe for concurrent use.
type Log struct {
	// Since is when the record began, and RestSince when the cluster came to rest, or 0. Both are Unix milliseconds.
	Since     int64    `json:"since"`
	RestSince int64    `json:"restSince,omitempty"`
	Changes   []change `json:"changes,omitempty"` // oldest first
	Hour      series   `json:"hour,omitempty"`
	Day       series   `json:"day,omitempty"`
}

// Done is a step that has succeeded.
type Done struct {
	balancer.Step
	// Size and Leader are those of the range before the step.
	Size   uint64
	Leader ids.NodeID
	// Created are the new ranges of a split.
	Created []ids.RangeID
}

// totals counts a copy when it begins, because a move that is canceled later has used the network too.
func (d *Done) totals() Totals {
	if d.Kind == balancer.AddLearner {
		return Totals{Steps: 1, Copies: 1, Bytes: d.Size}
	}
	return Totals{Steps: 1}
}

// causeOf returns the cause of a step. One that completes a move has the cause of that move's copy.
func (l *Log) causeOf(d Done) string {
	if d.Scheduler != balancer.Finish {
		return d.Scheduler
	}
	for _, c := range slices.Backward(l.Changes) {
		if c.Range != d.Range || c.Kind != kindCopy {
			continue
		}
		// A transfer does not say which copy it serves, so it counts with the latest.
		if d.Kind == balancer.TransferLeader || d.Kind == balancer.Promote && c.To == d.Node ||
			d.Kind == balancer.RemoveReplica && c.To == d.Remove {
			return c.Cause
		}
	}
	return d.Scheduler
}

// Add records a step, and returns the cause under which it counts.
func (l *Log) Add(now time.Time, d Done) (cause string) {
	l.RestSince, d.Scheduler = 0, l.causeOf(d)
	l.Hour.add(hour, now, d.Scheduler, d.totals())
	l.Day.add(day, now, d.Scheduler, d.totals())
	c := change{Range: d.Range, Cause: d.Scheduler, Reason: storable(d.Reason)}
	switch d.Kind {
	case balancer.Split:
		c.Kind, c.Others = kindSplit, d.Created
	case balancer.Merge:
		c.Kind, c.Others = kindMerge, []ids.RangeID{d.Other}
	case balancer.TransferLeader:
		c.Kind, c.From, c.To = kindTransfer, d.Leader, d.Node
	case balancer.AddLearner:
		c.Kind, c.To, c.Bytes = kindCopy, d.Node, d.Size
	case balancer.Promote:
		if begun, ok := l.takeCopy(d.Range, d.Node); ok {
			c = begun // it has the cause of the whole move
		}
		if c.Kind, c.From, c.To = kindMove, d.Remove, d.Node; d.Remove == 0 {
			c.Kind = kindAdd
		}
	case balancer.RemoveReplica:
		if begun, ok := l.takeCopy(d.Range, d.Remove); ok {
			begun.Kind, begun.Reason = kindCancel, storable(begun.Reason+"; canceled because "+c.Reason)
			c = begun
		} else {
			c.Kind, c.From = kindRemove, d.Remove
		}
	}
	c.At = now.UnixMilli()
	if l.Changes = append(l.Changes, c); len(l.Changes) >= 2*changesMax {
		l.trim()
	}
	return d.Scheduler
}

// takeCopy removes and returns the unfinished copy of a range to a node.
func (l *Log) takeCopy(id ids.RangeID, to ids.NodeID) (change, bool) {
	for i, c := range slices.Backward(l.Changes) {
		if c.Range != id || c.Kind == kindTransfer || c.To != to && c.From != to {
			continue
		}
		if c.Kind != kindCopy {
			break // an older copy, whose end was not recorded, is about another replica
		}
		l.Changes = slices.Delete(l.Changes, i, i+1)
		return c, true
	}
	return change{}, false
}

// SetRest records whether the cluster is at rest, and reports whether that is news.
func (l *Log) SetRest(now time.Time, atRest bool) (changed bool) {
	if atRest == (l.RestSince != 0) {
		return false
	}
	if l.RestSince = 0; atRest {
		l.RestSince = now.UnixMilli()
	}
	return true
}

// Clone returns a copy that is independent of later steps.
func (l *Log) Clone() *Log {
	c := *l
	c.Changes, c.Hour, c.Day = slices.Clone(l.Changes), slices.Clone(l.Hour), slices.Clone(l.Day)
	return &c
}

// trim drops the oldest changes that exceed a limit. Of each range's routine leader transfers, only the last is kept.
func (l *Log) trim() {
	kept := make([]change, 0, min(len(l.Changes), changesMax))
	changes, transferred := map[ids.RangeID]int{}, map[ids.RangeID]bool{}
	for _, c := range slices.Backward(l.Changes) {
		switch {
		case len(kept) == changesMax:
		case !c.routine() && changes[c.Range] < rangeChangesMax:
			changes[c.Range]++
			kept = append(kept, c)
		case c.routine() && !transferred[c.Range] && len(transferred) < transfersMax:
			transferred[c.Range] = true
			kept = append(kept, c)
		}
	}
	slices.Reverse(kept)
	l.Changes = kept
}

// storable shortens a reason, and ends it before any key. Keys in text are always quoted.
func storable(reason string) string {
	short, _, _ := strings.Cut(reason, `"`)
	if short = short[:min(len(short), reasonMax)]; short != reason {
		short += "…"
	}
	return strings.ToValidUTF8(short, "")
}
