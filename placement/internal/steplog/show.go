package steplog

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// changesShown limits the changes in a summary without a start time.
const changesShown = 100

// Summary returns the totals and the most recent changes, or all changes since a time in Unix milliseconds unless that is 0.
// The cluster supplies the names of nodes.
func (l *Log) Summary(now time.Time, c *balancer.Cluster, status Status, since int64) *pontoonpb.BalanceHistory {
	if status.State == AtRest && l.RestSince == 0 {
		status = Status{Unknown, "no step is left, but the next plan has yet to confirm that"}
	}
	out := &pontoonpb.BalanceHistory{State: status.State, SinceUnixMs: l.Since}
	switch status.State {
	case AtRest:
		out.RestSinceUnixMs, out.Text = l.RestSince, "at rest since "+when(now, l.RestSince)
	case Unknown:
		out.Text = "not known to be at rest: " + status.Why
	default:
		out.Text = "not at rest: " + status.Why
	}
	lastHour := l.Hour.sum(hour, now)
	for cause, t := range l.Day.sum(day, now) {
		out.Causes = append(out.Causes, &pontoonpb.CauseTotals{
			Cause: cause, Meaning: meanings[cause], Hour: lastHour[cause].toProto(), Day: t.toProto(),
		})
	}
	slices.SortFunc(out.Causes, func(a, b *pontoonpb.CauseTotals) int {
		return cmp.Or(cmp.Compare(b.Day.Bytes, a.Day.Bytes), cmp.Compare(b.Day.Steps, a.Day.Steps), cmp.Compare(a.Cause, b.Cause))
	})
	for _, past := range slices.Backward(l.Changes) {
		if !past.routine() && past.At >= since && (since != 0 || len(out.Changes) < changesShown) {
			out.Changes = append(out.Changes, past.toProto(c))
		}
	}
	return out
}

// Explain returns lines with the last changes of a range, newest first.
func (l *Log) Explain(now time.Time, c *balancer.Cluster, id ids.RangeID) (lines []string) {
	transferred := false
	for _, past := range slices.Backward(l.Changes) {
		if !past.concerns(id) || past.routine() && transferred || len(lines) > rangeChangesMax {
			continue
		}
		transferred = transferred || past.routine()
		text := past.text(c, id)
		if past.Bytes > 0 {
			text += ", " + humanize.Bytes(past.Bytes)
		}
		lines = append(lines, fmt.Sprintf("%s: %s (%s: %s)", when(now, past.At), text, past.Cause, past.why()))
	}
	if len(lines) == 0 {
		return []string{"last changes: none among the cluster's most recent ones"}
	}
	return slices.Insert(lines, 0, "last changes, newest first:")
}

func (t Totals) toProto() *pontoonpb.StepTotals {
	return &pontoonpb.StepTotals{Steps: t.Steps, Copies: t.Copies, Bytes: t.Bytes}
}

func (c *change) toProto(cluster *balancer.Cluster) *pontoonpb.PastChange {
	out := &pontoonpb.PastChange{
		TimeUnixMs: c.At, Kind: string(c.Kind), RangeId: uint64(c.Range), From: uint64(c.From), To: uint64(c.To),
		Bytes: c.Bytes, Cause: c.Cause, Reason: c.why(), Text: c.text(cluster, c.Range),
	}
	for _, id := range c.Others {
		out.Others = append(out.Others, uint64(id))
	}
	return out
}

// moveInProgress matches how the balancer begins the reason of a move: with all nodes that the range is headed for.
var moveInProgress = regexp.MustCompile(`^moving to .*?, which `)

// why returns the reason for a past change. The nodes of a planned move are left out, because they may have changed
// since, and the text names those that took part.
func (c *change) why() string { return moveInProgress.ReplaceAllString(c.Reason, "") }

// text says what happened to one of the ranges that a change concerns.
func (c *change) text(cluster *balancer.Cluster, id ids.RangeID) string {
	from, to := nodeName(cluster, c.From), nodeName(cluster, c.To)
	switch c.Kind {
	case kindCopy:
		return "began a copy to " + to
	case kindMove:
		return "moved from " + from + " to " + to
	case kindAdd:
		return "added a replica on " + to
	case kindCancel:
		return "canceled a copy to " + to
	case kindRemove:
		return "removed the replica on " + from
	case kindTransfer:
		if c.From == 0 {
			return "transferred leadership to " + to
		}
		return "transferred leadership from " + from + " to " + to
	case kindSplit:
		if id != c.Range {
			return fmt.Sprintf("created by a split of range %d", c.Range)
		}
		return "split off " + rangeList(c.Others)
	case kindMerge:
		if id != c.Range {
			return fmt.Sprintf("merged into range %d", c.Range)
		}
		return "absorbed " + rangeList(c.Others)
	}
	return string(c.Kind) // recorded by a later release
}

func rangeList(ranges []ids.RangeID) string {
	words := make([]string, len(ranges))
	for i, id := range ranges {
		words[i] = fmt.Sprintf("%d", id)
	}
	return english.PluralWord(len(ranges), "range", "") + " " + english.WordSeries(words, "and")
}

func nodeName(c *balancer.Cluster, id ids.NodeID) string {
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.ID == id && n.Name != "" {
			return strings.ToValidUTF8(n.Name, "?")
		}
	}
	return fmt.Sprintf("%x", uint64(id))
}

func when(now time.Time, unixMs int64) string {
	at := time.UnixMilli(unixMs)
	ago := max(now.Sub(at), 0).Truncate(time.Second)
	return fmt.Sprintf("%s (%s ago)", at.UTC().Format("2006-01-02 15:04:05Z"), humanize.Duration(ago))
}
