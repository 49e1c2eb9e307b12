package overview

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// History tracks when each problem began, and turns changes of the cluster into events. The placement leader updates it
// with each plan, and a new leader resumes from its predecessor's events. It is safe for concurrent use.
type History struct {
	mu    sync.Mutex
	begun map[problemKey]begun // guarded by mu; nil: no update yet
	last  past                 // guarded by mu
	rates []rateSample         // guarded by mu; oldest first
	pace  pace                 // guarded by mu
}

// problemKey identifies a problem. Each kind occurs once per cluster, or once per node.
type problemKey struct {
	kind string
	node uint64
}

type begun struct {
	at       time.Duration // on the clock of State.Cluster.Now
	recorded bool          // an event was recorded for it
}

// past is the state at the last update.
type past struct {
	nodes    map[ids.NodeID]pastNode
	jobs     map[uint64]string
	paused   []string
	rules    map[string]string // summaries by quoted prefix
	policy   balancer.LeaderPolicy
	settings map[string][]byte
}

type pastNode struct {
	state       balancer.NodeState
	expected    bool
	incarnation uint64
	labels      string
}

const (
	// eventAfter is how long a problem must last before an event is recorded.
	eventAfter = 5 * time.Second
	// eventsMax and eventsFor bound the events that are kept.
	eventsMax = 200
	eventsFor = 14 * 24 * time.Hour
)

// The kinds of events that are not problems.
const (
	EventNode    = "node"
	EventJob     = "job"
	EventSetting = "setting"
	EventLeader  = "placement-leader"
	EventLeaders = "leaders"
)

// problemEvents has the event texts for the start and the end of a problem. Other kinds record no events.
var problemEvents = map[string][2]string{
	problem.NoQuorum.Name:       {"ranges lost quorum and cannot accept writes", "all ranges regained quorum"},
	problem.Leaderless.Name:     {"ranges have no leader", "all ranges have a leader again"},
	problem.WatchStalled.Name:   {"watchers are stalled by an unavailable range", "no watchers are stalled any more"},
	problem.NodeFull.Name:       {"%s is full", "%s accepts writes again"},
	problem.DiskShort.Name:      {"%s is short of disk space", "%s is no longer short of disk space"},
	problem.Inconsistent.Name:   {"a range has inconsistent replicas", "all replicas are consistent again"},
	problem.ReplicaStopped.Name: {"%s has stopped replicas", "%s no longer has stopped replicas"},
	problem.ReplicaMissing.Name: {"%s is missing replicas", "%s is no longer missing replicas"},
	problem.NodeSilent.Name:     {"%s is unreachable", "%s is reachable again"},
	problem.LinkBroken.Name:     {"%s has a broken link to another node", "the links of %s recovered"},
	problem.NodeSlow.Name:       {"%s is slow", "%s is no longer slow"},
	problem.FewReplicas.Name:    {"ranges are under-replicated", "all ranges are fully replicated"},
	problem.NoMargin.Name:       {"no fault tolerance left", "fault tolerance restored"},
	problem.DomainFatal.Name:    {"the loss of one failure domain would cost quorum", "quorum no longer depends on one failure domain"},
	problem.NodeDrained.Name:    {"the drain of %s has begun", "%s is back in service"},
}

// Update compares the state with that of the last call, and returns the events in between, oldest first.
func (h *History) Update(s *State, now time.Time) (events []*pontoonpb.Event) {
	if s.Listening {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sampleRates(s)
	h.pace.sample(s)
	record := func(kind string, node uint64, ended bool, text string) {
		events = append(events, &pontoonpb.Event{
			TimeUnixMs: now.UnixMilli(), Kind: kind, Node: node, Ended: ended, Text: text,
		})
	}
	if h.begun == nil {
		h.continueFrom(s, now)
		if i := lastOf(s.Events, EventLeader); i < 0 || s.Events[i].Node != uint64(s.Leader) {
			record(EventLeader, uint64(s.Leader), false, s.name(s.Leader)+" is the placement leader")
		}
		for _, id := range s.earlyJoiners() {
			record(EventNode, uint64(id), false, s.name(id)+" joined the cluster")
		}
	}
	current := map[problemKey]bool{}
	for _, p := range slices.Concat(Problems(s), s.view().domainWarnings(), s.shortages()) {
		key := problemKey{p.Kind, p.Node}
		b, known := h.begun[key]
		// A node that stalls may look unreachable to every plan, although it reports in between.
		if reportedSince := p.Kind == problem.NodeSilent.Name && p.SinceMs > 0 && !b.recorded; !known || reportedSince {
			b.at = s.Cluster.Now - time.Duration(p.SinceMs)*time.Millisecond
		}
		// A node sheds replicas as soon as it lacks space, and a stopped replica is removed at once. Either
		// may end the problem within eventAfter.
		due := s.Cluster.Now-b.at >= eventAfter || p.Kind == problem.DiskShort.Name || p.Kind == problem.NodeFull.Name || p.Kind == problem.ReplicaStopped.Name
		if words, ok := problemEvents[p.Kind]; ok && !b.recorded && due {
			b.recorded = true
			record(p.Kind, p.Node, false, s.about(words[0], p.Node))
			events[len(events)-1].TimeUnixMs -= (s.Cluster.Now - b.at).Milliseconds() // backdate to the problem's start
		}
		h.begun[key], current[key] = b, true
	}
	for key, b := range h.begun {
		if current[key] || b.recorded && s.hides(key, current) {
			continue
		}
		if b.recorded && !s.removed(key.node) {
			words, over := s.ending(key)
			if !over {
				continue
			}
			record(key.kind, key.node, true, s.about(words, key.node)+", after "+humanize.Duration(s.Cluster.Now-b.at))
		}
		delete(h.begun, key)
	}
	h.compare(s, record)
	return events
}

// replacedBy lists the worse problems that are reported instead of a problem, for the same node if it has one.
var replacedBy = map[string][]string{
	problem.Leaderless.Name:     {problem.NoQuorum.Name},
	problem.FewReplicas.Name:    {problem.NoQuorum.Name, problem.Leaderless.Name},
	problem.DomainFatal.Name:    {problem.NoQuorum.Name},
	problem.DiskShort.Name:      {problem.NodeFull.Name},
	problem.ReplicaMissing.Name: {problem.ReplicaStopped.Name, problem.ReplicaNoSpace.Name},
}

// hides reports whether a problem that is no longer reported may still hold. current has those that are reported.
func (s *State) hides(key problemKey, current map[problemKey]bool) bool {
	for _, worse := range replacedBy[key.kind] {
		if current[problemKey{worse, key.node}] {
			return true
		}
	}
	v := s.view()
	switch key.kind {
	case problem.NoMargin.Name: // quorum is lost, or the cluster has shrunk
		return v.mayFail == 0
	case problem.DomainFatal.Name:
		return v.small
	case problem.FewReplicas.Name: // an unreachable node is reported together with the ranges that lack it
		return slices.ContainsFunc(s.Cluster.Nodes, func(n balancer.Node) bool { return v.held[n.ID].weakened > 0 })
	case problem.LinkBroken.Name: // a link to an unreachable node is not reported
		i := slices.IndexFunc(s.Cluster.Nodes, func(n balancer.Node) bool { return uint64(n.ID) == key.node })
		broken := func(l *pontoonpb.LinkReport) bool { return l.BrokenMs > 0 && !s.removed(l.Node) }
		return i >= 0 && !s.removed(key.node) && slices.ContainsFunc(s.Nodes[i].Report.GetLinks(), broken)
	}
	return false
}

// ending returns the event text for a problem that is no longer reported. over is false if it may only be hidden:
// nothing is known about an unreachable node, except for the state that the operator has given it.
func (s *State) ending(key problemKey) (words string, over bool) {
	words = problemEvents[key.kind][1]
	i := slices.IndexFunc(s.Cluster.Nodes, func(n balancer.Node) bool { return uint64(n.ID) == key.node })
	if i < 0 {
		return words, true
	}
	switch n := &s.Cluster.Nodes[i]; {
	case key.kind != problem.NodeDrained.Name:
		return words, n.Live
	case n.Live:
		return words, n.State == balancer.Up
	default:
		return "%s is no longer drained", n.State == balancer.Up
	}
}

// earlyJoiners returns the nodes that have joined a new cluster before its first update, which has no earlier state to
// compare with. Those that have not started are left to a later update.
func (s *State) earlyJoiners() (nodes []ids.NodeID) {
	if len(s.Events) > 0 {
		return nil
	}
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		joined := n.Labels[ids.JoinedLabel] != "" && !s.Nodes[i].unstarted()
		if joined && n.State != balancer.Gone {
			nodes = append(nodes, n.ID)
		}
	}
	return nodes
}

// removed reports whether a node has left the cluster. Its problems then end without an event.
func (s *State) removed(node uint64) bool {
	held := s.view().held[ids.NodeID(node)]
	return node != 0 && (held == nil || held.gone)
}

// about replaces the %s in a text with a node's name.
func (s *State) about(text string, node uint64) string {
	return strings.Replace(text, "%s", s.name(ids.NodeID(node)), 1)
}

// lastOf returns the position of the newest event of a kind, or -1.
func lastOf(events []*pontoonpb.Event, kind string) int {
	for i, e := range slices.Backward(events) {
		if e.Kind == kind {
			return i
		}
	}
	return -1
}

// continueFrom restores the problems that were still open under the previous leader.
func (h *History) continueFrom(s *State, now time.Time) {
	h.begun = map[problemKey]begun{}
	for _, e := range s.Events {
		key := problemKey{e.Kind, e.Node}
		if _, ok := problemEvents[e.Kind]; !ok || e.Ended {
			delete(h.begun, key)
			continue
		}
		h.begun[key] = begun{at: s.Cluster.Now - max(now.Sub(time.UnixMilli(e.TimeUnixMs)), 0), recorded: true}
	}
}

// complete sets each problem's SinceMs from the history.
func (h *History) complete(now time.Duration, all []*pontoonpb.Problem) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range all {
		if b, ok := h.begun[problemKey{p.Kind, p.Node}]; ok {
			p.SinceMs = max(p.SinceMs, (now - b.at).Milliseconds())
		}
	}
}

// compare finds changes of nodes, jobs, paused schedulers, rules and settings.
func (h *History) compare(s *State, record func(kind string, node uint64, ended bool, text string)) {
	if h.last.nodes == nil { // the first update has nothing to compare with
		record = func(string, uint64, bool, string) {}
	}
	now := past{
		nodes: map[ids.NodeID]pastNode{}, jobs: map[uint64]string{}, policy: s.Cluster.Settings.LeaderPolicy,
		settings: maps.Clone(s.Settings),
	}
	if h.last.policy != now.policy {
		record(EventLeaders, 0, false, s.leadersNews())
	}
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		is := pastNode{n.State, s.Nodes[i].unstarted(), s.Nodes[i].Record.GetIncarnation(), labelsText(n.Labels)}
		now.nodes[n.ID] = is
		was, known := h.last.nodes[n.ID]
		if text := s.changeOf(n, was, known, is); text != "" {
			record(EventNode, uint64(n.ID), false, text)
		}
		hadStarted := known && !was.expected // a node reports its labels when it starts
		if hadStarted && is.state != balancer.Gone && was.labels != is.labels {
			record(EventNode, uint64(n.ID), false,
				fmt.Sprintf("the labels of %s changed from %s to %s", s.name(n.ID), was.labels, is.labels))
		}
	}
	for _, j := range s.Jobs {
		text := fmt.Sprintf("job %d (%s of range %d from %s to %s)", j.Id, j.Kind, j.RangeId,
			s.name(ids.NodeID(j.From)), s.name(ids.NodeID(j.To)))
		if j.UntilUnix != 0 {
			text = fmt.Sprintf("pin %d (%s)", j.Id, j.Kind)
		} else if j.From == 0 { // only a move has two nodes
			text = fmt.Sprintf("job %d (%s)", j.Id, j.Kind)
		}
		now.jobs[j.Id] = text
		if h.last.jobs[j.Id] == "" {
			record(EventJob, 0, false, text+" started")
		}
	}
	for id, text := range h.last.jobs {
		if now.jobs[id] == "" {
			record(EventJob, 0, true, text+" ended")
		}
	}
	for name, is := range s.Cluster.Settings.Paused {
		if is {
			now.paused = append(now.paused, name)
		}
	}
	slices.Sort(now.paused)
	for _, name := range now.paused {
		if !slices.Contains(h.last.paused, name) {
			record(EventSetting, 0, false, name+" is paused")
		}
	}
	for _, name := range h.last.paused {
		if !slices.Contains(now.paused, name) {
			record(EventSetting, 0, true, name+" was resumed")
		}
	}
	now.rules = h.compareRules(s, record)
	for _, text := range settingChanges(h.last.settings, now.settings) {
		record(EventSetting, 0, false, text)
	}
	h.last = now
}

// settingChanges describes how the retention and the rebalancing settings have changed.
func settingChanges(before, after map[string][]byte) (texts []string) {
	if news := retentionNews(after); news != retentionNews(before) {
		texts = append(texts, news)
	}
	old, current := setting.ReadRebalancing(before), setting.ReadRebalancing(after)
	for _, f := range setting.Fields {
		if was, is := old.Text(f), current.Text(f); was != is {
			texts = append(texts, fmt.Sprintf("%s changed from %s to %s", f.Name, was, is))
		}
	}
	return texts
}

// compareRules finds changes of placement rules, and returns the rules for the next comparison.
func (h *History) compareRules(s *State, record func(kind string, node uint64, ended bool, text string)) map[string]string {
	now := map[string]string{}
	for _, r := range s.Cluster.Settings.Rules.All() {
		prefix := r.String()
		now[prefix] = r.Summary()
		if h.last.rules[prefix] != now[prefix] {
			record(EventSetting, 0, false, "the placement rule for "+prefix+" was set: "+now[prefix])
		}
	}
	for _, prefix := range slices.Sorted(maps.Keys(h.last.rules)) {
		if now[prefix] == "" {
			record(EventSetting, 0, true, "the placement rule for "+prefix+" was removed")
		}
	}
	return now
}

// labelsText lists the labels that operators set, in order.
func labelsText(labels map[string]string) string {
	var all []string
	for name, value := range labels {
		if name != ids.JoinedLabel && name != ids.LearnerLabel {
			all = append(all, name+"="+value)
		}
	}
	if all == nil {
		return "none"
	}
	slices.Sort(all)
	return strings.ToValidUTF8(strings.Join(all, ","), "?") // protobuf rejects invalid UTF-8
}

// changeOf describes how a node has changed, or returns "".
func (s *State) changeOf(n *balancer.Node, was pastNode, known bool, is pastNode) string {
	name := s.name(n.ID)
	switch {
	case !known && is.expected:
		return name + " was added"
	case !known, was.expected && !is.expected:
		return name + " joined the cluster"
	case was.state != is.state && is.state == balancer.Leaving:
		return name + " is decommissioning"
	case was.state != is.state && is.state == balancer.Gone:
		return name + " was removed from the cluster"
	case was.state == balancer.Leaving && is.state == balancer.Up:
		return name + " is no longer decommissioning"
	case was.incarnation != 0 && is.incarnation > was.incarnation:
		return name + " restarted"
	}
	return ""
}

// EventsSetting is the name of the setting that stores recent events, as a pontoonpb.EventLog. It is a setting because
// every release preserves and replicates those.
const EventsSetting = "events"

// Events decodes the value of EventsSetting. Events that cannot be decoded are dropped.
func Events(value []byte) []*pontoonpb.Event {
	var log pontoonpb.EventLog
	if proto.Unmarshal(value, &log) != nil {
		return nil
	}
	return log.Events
}

// AddEvents appends events to the value of EventsSetting, and drops those that are too old. It returns nil if an event
// cannot be encoded.
func AddEvents(events, added []*pontoonpb.Event, now time.Time) []byte {
	all := slices.Concat(events, added)
	all = all[max(len(all)-eventsMax, 0):]
	all = slices.DeleteFunc(all, func(e *pontoonpb.Event) bool {
		return now.Sub(time.UnixMilli(e.TimeUnixMs)) > eventsFor
	})
	value, err := proto.Marshal(&pontoonpb.EventLog{Events: all})
	if err != nil {
		return nil
	}
	return value
}
