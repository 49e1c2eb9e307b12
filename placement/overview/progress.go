package overview

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Done counts the replicas that were added, moved or removed, and the bytes that were copied for them.
type Done struct {
	Replicas int
	Bytes    uint64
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

// pace follows a rebalancing from the last plan that left nothing to do.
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
		p.recent = p.recent[:0] // the time of a pause says nothing about the rate after it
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
	out.Blocked = p.recent[len(p.recent)-1].at-p.active >= blockedAfter
	if from := p.recent[0]; now-from.at >= time.Second && !out.Blocked {
		seconds := (now - from.at).Seconds()
		out.ReplicasPerSecond = float64(s.Done.Replicas-from.done.Replicas) / seconds
		out.BytesPerSecond = float64(s.Done.Bytes-from.done.Bytes) / seconds
	}
}

// Rebalancing returns the progress of all repairs, decommissions and moves, or nil if the cluster is at rest. h
// has the rate; nil: nothing is remembered.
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
		out.WaitsFor = s.waitsFor()
		out.RemainingMs = s.estimate(out).Milliseconds()
	}
	out.Text = progressText(out)
	return out
}

// estimate returns the time that a rebalancing still needs, or 0 if that is unknown.
func (s *State) estimate(r *pontoonpb.Rebalancing) time.Duration {
	w := s.Work
	switch {
	case r.ReplicasPerSecond > 0:
		return max(time.Duration(float64(w.Replicas)/r.ReplicasPerSecond*float64(time.Second)), time.Second)
	case r.Blocked || r.SinceMs > paceWindow.Milliseconds(): // no replica was completed in a whole window
		return 0
	}
	return max(w.Cooldown+s.copying(w.Replicas, w.Bytes), time.Second)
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

// waitsFor says what holds up the replicas that remain.
func (s *State) waitsFor() (out []string) {
	if s.Work.Cooldown > 0 {
		return []string{fmt.Sprintf("ranges that moved recently may move again in %s (the moveAgainAfter setting)",
			humanize.Duration(max(s.Work.Cooldown, time.Second)))}
	}
	add := func(text string) {
		if len(out) < waitsNamed && !slices.Contains(out, text) {
			out = append(out, text)
		}
	}
	if copying := len(s.Plan.Arriving); copying > 0 {
		add(humanize.GroupedCount(copying, "new replica") + " receiving data (movesPerNode limits how many at once)")
	}
	for _, r := range s.Plan.Refusals {
		switch {
		case r.Scheduler == balancer.Leaders || r.Scheduler == balancer.SplitRanges || r.Scheduler == balancer.MergeRanges:
		case s.Cluster.Settings.Paused[r.Scheduler]:
			if !s.Work.Active {
				add(pausedText(r.Scheduler))
			}
		case r.Range != 0:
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
