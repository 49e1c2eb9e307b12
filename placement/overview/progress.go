package overview

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Done counts the replicas that were added, moved or removed, and the bytes that were copied for them.
type Done struct {
	Replicas int
	Bytes    uint64
}

// Add counts the changes of voters between two snapshots, whose ranges are in key order. What remains is counted in
// the same snapshots, so no replica is both done and left. A voter that replaces another is one change.
func (d *Done) Add(before, after *balancer.Cluster) {
	old := before.Ranges
	for i := range after.Ranges {
		r := &after.Ranges[i]
		for len(old) > 0 && old[0].Desc.ID != r.Desc.ID && bytes.Compare(old[0].Desc.Span.Start, r.Desc.Span.Start) <= 0 {
			old = old[1:]
		}
		if len(old) > 0 && old[0].Desc.ID == r.Desc.ID && old[0].Desc != r.Desc {
			added := VotersBeyond(r.Desc, old[0].Desc)
			d.Replicas += max(added, VotersBeyond(old[0].Desc, r.Desc))
			d.Bytes += uint64(added) * r.Bytes
		}
	}
}

// VotersBeyond counts the voters of d on nodes where other has none. The outgoing voters of a joint configuration
// count as removed.
func VotersBeyond(d, other *ids.Descriptor) (count int) {
	votes := func(r ids.ReplicaDesc) bool { return !r.Learner && !r.Leaving }
	for _, r := range d.Replicas {
		there, ok := other.On(r.Node)
		count += b2i(votes(r) && !(ok && votes(there)))
	}
	return count
}

const (
	// paceWindow is the time over which the rate is measured.
	paceWindow = time.Minute
	// blockedAfter is how long nothing may happen before rebalancing counts as blocked. Shorter gaps are normal
	// while leaders change.
	blockedAfter = 10 * time.Second
	// waitsNamed bounds the reasons for waiting that are listed.
	waitsNamed = 3
)

// pace tracks the rate of a rebalancing, starting at the last plan that had no work left.
type pace struct {
	first  paceSample
	recent []paceSample  // those within paceWindow, oldest first
	active time.Duration // when replicas were last changing
}

type paceSample struct {
	at   time.Duration
	done Done
}

// sample is called with each plan.
func (p *pace) sample(s *State) {
	now := paceSample{s.Cluster.Now, s.Done}
	if p.recent == nil || s.Work.Replicas == 0 || s.Work.Cooldown > 0 {
		*p = pace{first: now, recent: p.recent[:0], active: now.at}
	}
	if s.Work.Active {
		p.active = now.at
	} else if now.at-p.active >= blockedAfter {
		p.recent = p.recent[:0] // a pause must not lower the rate that is measured after it
	}
	for len(p.recent) > 1 && now.at-p.recent[0].at > paceWindow {
		p.recent = p.recent[1:]
	}
	p.recent = append(p.recent, now)
}

// measure sets what a rebalancing has achieved so far.
func (h *History) measure(s *State, out *pontoonpb.Rebalancing) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p, now := &h.pace, s.Cluster.Now
	if len(p.recent) == 0 {
		return
	}
	out.SinceMs, out.ReplicasDone = (now - p.first.at).Milliseconds(), uint32(s.Done.Replicas-p.first.done.Replicas)
	from, to := p.recent[0], p.recent[len(p.recent)-1]
	out.Blocked = to.at-p.active >= blockedAfter
	if seconds := (to.at - from.at).Seconds(); seconds >= 1 && !out.Blocked {
		out.ReplicasPerSecond = float64(to.done.Replicas-from.done.Replicas) / seconds
		out.BytesPerSecond = float64(to.done.Bytes-from.done.Bytes) / seconds
	}
}

// stalled reports whether a rebalancing is blocked, or has completed no replica in a whole window.
func stalled(r *pontoonpb.Rebalancing) bool {
	return r.Blocked || r.ReplicasPerSecond == 0 && r.SinceMs > paceWindow.Milliseconds()
}

// Rebalancing returns the progress of all repairs, decommissions and moves, or nil if there are none. h supplies the
// rate, and may be nil.
func Rebalancing(s *State, h *History) *pontoonpb.Rebalancing {
	w := s.Work
	if w.Replicas+w.Leaders+w.Ranges == 0 {
		return nil
	}
	out := &pontoonpb.Rebalancing{
		ReplicasLeft: uint32(w.Replicas), BytesLeft: w.Bytes, LeadersLeft: uint32(w.Leaders), RangesLeft: uint32(w.Ranges),
	}
	if w.Replicas > 0 {
		if h != nil {
			h.measure(s, out)
		}
		out.WaitsFor = s.waitsFor(stalled(out))
		out.RemainingMs = s.estimate(out).Milliseconds()
	}
	out.Text = progressText(out)
	return out
}

// estimate returns the time that a rebalancing still needs, or 0 if that is unknown.
func (s *State) estimate(r *pontoonpb.Rebalancing) time.Duration {
	w := s.Work
	switch {
	case s.waitsForResume():
		return 0
	case r.ReplicasPerSecond > 0:
		return max(time.Duration(float64(w.Replicas)/r.ReplicasPerSecond*float64(time.Second)), time.Second)
	case stalled(r) && !slices.ContainsFunc(s.Nodes, func(n Node) bool { return len(n.Report.GetSnapshots()) > 0 }):
		return 0
	}
	return max(w.Cooldown+s.copying(w.Replicas, w.Bytes), time.Second)
}

// waitsForResume reports whether a paused scheduler holds up replicas. Nobody knows when it will be resumed.
func (s *State) waitsForResume() bool {
	paused := s.Cluster.Settings.Paused
	if paused[balancer.Decommission] && slices.ContainsFunc(s.Cluster.Nodes, leaving) || paused[balancer.Finish] {
		return true
	}
	holdsUp := func(r balancer.Refusal) bool { return movesReplicas(r.Scheduler) && paused[r.Scheduler] }
	return !s.Work.Active && slices.ContainsFunc(s.Plan.Refusals, holdsUp)
}

func movesReplicas(scheduler string) bool {
	return scheduler != balancer.Leaders && scheduler != balancer.SplitRanges && scheduler != balancer.MergeRanges
}

func progressText(r *pontoonpb.Rebalancing) string {
	var left []string
	if r.ReplicasLeft > 0 {
		text := humanize.GroupedCount(int(r.ReplicasLeft), "replica")
		if r.BytesLeft > 0 {
			text += " (" + humanize.Bytes(r.BytesLeft) + ")"
		}
		left = append(left, text)
	}
	if r.LeadersLeft > 0 {
		left = append(left, humanize.GroupedCount(int(r.LeadersLeft), "leader transfer"))
	}
	if r.RangesLeft > 0 {
		left = append(left, humanize.GroupedCount(int(r.RangesLeft), "range")+" to split or merge")
	}
	parts := []string{listed(left) + " left"}
	if r.ReplicasDone > 0 {
		parts[0] += ", " + humanize.Number(int(r.ReplicasDone)) + " done"
	}
	if r.ReplicasPerSecond > 0 {
		parts = append(parts, fmt.Sprintf("%s replicas/min, %s/s", humanize.Rate(60*r.ReplicasPerSecond),
			humanize.Bytes(uint64(r.BytesPerSecond))))
	}
	if r.Blocked {
		parts = append(parts, "blocked")
	} else if r.RemainingMs > 0 {
		parts = append(parts, "about "+humanize.Duration(time.Duration(r.RemainingMs)*time.Millisecond)+" to go")
	}
	return strings.Join(parts, "; ")
}

// waitsFor says what holds up the replicas that remain. Waiting for a turn or for a copy is normal, so it is only
// named once the rebalancing has stalled.
func (s *State) waitsFor(stalled bool) (out []string) {
	if s.Work.Cooldown > 0 {
		return []string{fmt.Sprintf("ranges that moved recently may move again in %s (the moveAgainAfter setting)",
			humanize.Duration(max(s.Work.Cooldown, time.Second)))}
	}
	add := func(text string) {
		if len(out) < waitsNamed && !slices.Contains(out, text) {
			out = append(out, text)
		}
	}
	if short := s.Work.Shortfall; short != nil {
		add(short.String() + "; " + s.shortfallKind().Remedy)
	}
	if copying := len(s.Plan.Arriving); copying > 0 && stalled {
		add(humanize.GroupedCount(copying, "new replica") + " receiving data (movesPerNode limits how many at once)")
	}
	for _, r := range s.Plan.Refusals {
		switch {
		case !movesReplicas(r.Scheduler):
		case s.Cluster.Settings.Paused[r.Scheduler]:
			if !s.Work.Active {
				add(pausedText(r.Scheduler))
			}
		case r.Range != 0 && (stalled || !r.Queued()):
			add(strings.TrimPrefix(r.Reason, "waiting: "))
		}
	}
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; counts(n) && !n.Live && !s.Work.Active {
			add(s.name(n.ID) + " is unreachable")
		}
	}
	return out
}
