package overview

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestOverview plays testdata/overview: states of clusters, and what is said of them. Each line of a
// state is one of:
//
//	n1 WORD…                 a node: silent=41s heard draining leaving gone expected full free=40%
//	                         grows=1GiB had=20 for=1m slow unstarted zone=a rack=r1
//	range 3 FROM TO NODE…    a range. n1* leads it, n1+ is a learner, n1~ is behind, and n1- is leaving
//	broken n1 n2 [n3]        n1 reports that its link to n2 is broken, and that n3 relays
//	leaderless 3 14s         no leader has been known for so long
//	set NAME=VALUE           replicas=, paused=, or any other setting of the cluster
//	alone | listening        there is no placement leader, or it is new
//	single PREFIX            a rule asks for one replica
//	unfinished               an upgrade is not finished
//	plan arriving=3:n4 waiting=2
//	sends n1 range=3 to=n4 done=10MiB total=40MiB for=5s
func TestOverview(t *testing.T) {
	datadriven.RunTest(t, "testdata/overview", func(t *testing.T, d *datadriven.TestData) string {
		return show(Make(parseState(t, d.Input), nil))
	})
}

func show(o *pontoonpb.OverviewResponse) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s Tolerates %s. %s\n", o.Verdict, o.Survives, o.Fills)
	for _, p := range o.Problems {
		severe := ""
		if p.Severe {
			severe = "!"
		}
		fmt.Fprintf(&b, "%s%s: %s\n", p.Kind, severe, p.Text)
		if p.Remedy != "" {
			fmt.Fprintf(&b, "    %s\n", p.Remedy)
		}
	}
	for _, w := range o.Warnings {
		if w.Kind == problem.DomainFatal.Name {
			fmt.Fprintf(&b, "warning: %s\n    %s\n", w.Text, w.Remedy)
		}
	}
	for _, c := range o.Next {
		fmt.Fprintf(&b, "next: %s\n", ComingText(c))
	}
	for _, s := range o.UnderWay {
		fmt.Fprintf(&b, "under way: %s, %d of %d bytes, %d ms (%s: %s)\n", s.Text, s.DoneBytes,
			s.TotalBytes, s.SinceMs, s.Scheduler, s.Reason)
	}
	for _, n := range o.Nodes {
		if n.State != "up" {
			fmt.Fprintf(&b, "%s: %s\n", n.Standing.Node.Name, n.State)
		}
	}
	for _, e := range o.Errors {
		fmt.Fprintf(&b, "missing: %s\n", e)
	}
	return b.String()
}

const testNow = 100 * time.Hour

func parseState(t testing.TB, text string) *State {
	s := &State{
		Cluster: &balancer.Cluster{
			Now:      testNow,
			Settings: balancer.Settings{Paused: map[string]bool{}},
		}, Leader: 1,
		Leaderless: map[ids.RangeID]time.Duration{}, Behind: map[ids.RangeID]time.Duration{},
		Settings: map[string][]byte{}, Plan: &balancer.Plan{}, Broken: map[ids.NodeID][]*pontoonpb.LinkReport{},
	}
	for line := range strings.SplitSeq(text, "\n") {
		words := strings.Fields(line)
		switch words[0] {
		case "single":
			s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: words[1], Replicas: 1})
		case "range":
			r := parseRange(t, words[1:])
			s.Cluster.Ranges = append(s.Cluster.Ranges, r)
			if IsBehind(&r, func(ids.NodeID) bool { return true }) {
				s.Behind[r.Desc.ID] = testNow - time.Minute
			}
		case "leaderless":
			s.Leaderless[ids.RangeID(number(t, words[1]))] = testNow - span(t, words[2])
		case "broken":
			from, l := nodeID(t, words[1]), &pontoonpb.LinkReport{Node: uint64(nodeID(t, words[2])), BrokenMs: 9000}
			if len(words) > 3 {
				l.Via = uint64(nodeID(t, words[3]))
			}
			s.Broken[from] = append(s.Broken[from], l)
		case "alone":
			s.Leader = 0
		case "listening":
			s.Listening = true
		case "unfinished":
			s.Unfinished = true
		case "set":
			name, value, _ := strings.Cut(words[1], "=")
			switch name {
			case "replicas":
				s.Cluster.Settings.Replicas = int(number(t, value))
			case "paused":
				s.Cluster.Settings.Paused[value] = true
			default:
				s.Settings[name] = []byte(value)
			}
		case "plan":
			for _, w := range words[1:] {
				name, value, _ := strings.Cut(w, "=")
				if name == "waiting" {
					s.Plan.Waiting = int(number(t, value))
					continue
				}
				r, n, _ := strings.Cut(value, ":")
				s.Plan.Arriving = append(s.Plan.Arriving, balancer.Arrival{Range: ids.RangeID(number(t, r)),
					Node: nodeID(t, n)})
			}
		case "sends":
			p, from := &pontoonpb.SnapshotProgress{}, nodeID(t, words[1])
			for _, w := range words[2:] {
				switch name, value, _ := strings.Cut(w, "="); name {
				case "range":
					p.RangeId = number(t, value)
				case "to":
					p.To = uint64(nodeID(t, value))
				case "done":
					p.DoneBytes = number(t, value)
				case "total":
					p.TotalBytes = number(t, value)
				case "for":
					p.SinceMs = span(t, value).Milliseconds()
				}
			}
			for i := range s.Nodes {
				if s.Cluster.Nodes[i].ID == from {
					s.Nodes[i].Report.Snapshots = append(s.Nodes[i].Report.Snapshots, p)
				}
			}
		default:
			n, more := parseNode(t, words)
			s.Cluster.Nodes, s.Nodes = append(s.Cluster.Nodes, n), append(s.Nodes, more)
		}
	}
	return s
}

func parseNode(t testing.TB, words []string) (balancer.Node, Node) {
	n := balancer.Node{
		ID:            nodeID(t, words[0]),
		Name:          words[0],
		Labels:        map[string]string{},
		Live:          true,
		CapacityBytes: 100 << 30,
		FreeBytes:     60 << 30,
	}
	more := Node{
		Record: &pontoonpb.NodeRecord{Id: uint64(n.ID), Name: n.Name, DiskId: 1},
		Report: &pontoonpb.NodeReport{},
	}
	heard := false
	for _, w := range words[1:] {
		name, value, _ := strings.Cut(w, "=")
		switch name {
		case "silent":
			more.Silent, n.Live = span(t, value), false
			n.Silent = more.Silent
		case "heard": // by other nodes
			heard = true
		case "slow":
			more.Slow = "response time 240ms (median node: 1ms)"
		case "draining":
			n.State = balancer.Draining
		case "leaving":
			n.State = balancer.Leaving
		case "gone":
			n.State = balancer.Gone
		case "expected":
			n.Expected, n.Live, n.CapacityBytes = true, false, 0
			more.Record.DiskId = 0
		case "unstarted":
			n.Live, n.State, more.Record.DiskId = false, balancer.Draining, 0
		case "zone", "rack":
			n.Labels[name] = value
		case "full":
			more.Report.Full = true
		case "free":
			n.FreeBytes = n.CapacityBytes / 100 * number(t, strings.TrimSuffix(value, "%"))
		case "grows": // a day
			more.Report.Growth, more.Report.GrowthSeconds = float64(number(t, value))/86400, 7*86400
		case "had":
			more.Had = int(number(t, value))
		case "for":
			more.LeavingFor = span(t, value)
		default:
			t.Fatalf("%s: what is %s?", n.Name, w)
		}
	}
	if heard {
		n.Silent = 0
	}
	more.Report.FreeBytes = n.FreeBytes
	if more.Record.DiskId == 0 {
		more.Report = nil
	}
	more.Record.State = pontoonpb.NodeState(n.State)
	return n, more
}

func parseRange(t testing.TB, words []string) balancer.Range {
	key := func(text string) []byte {
		switch text {
		case "-":
			return ids.UserSpace.Start
		case "max":
			return ids.UserSpace.End
		}
		return ids.UserKey([]byte(text))
	}
	d := &ids.Descriptor{
		ID:   ids.RangeID(number(t, words[0])),
		Span: ids.Span{Start: key(words[1]), End: key(words[2])},
	}
	if d.ID == ids.PlacementRange {
		d.Span = ids.Span{}
	}
	r := balancer.Range{Desc: d, Bytes: 10 << 20}
	for i, w := range words[3:] {
		id := nodeID(t, strings.TrimRight(w, "*+~-"))
		rep := ids.ReplicaDesc{
			Node:    id,
			Replica: ids.ReplicaID(i + 1),
			Learner: strings.Contains(w, "+"),
			Leaving: strings.Contains(w, "-"),
		}
		d.Replicas = append(d.Replicas, rep)
		if strings.Contains(w, "*") {
			r.Leader = id
		}
		if !strings.Contains(w, "~") {
			r.CaughtUp = append(r.CaughtUp, id)
		}
	}
	return r
}

func nodeID(t testing.TB, name string) ids.NodeID {
	return ids.NodeID(number(t, strings.TrimPrefix(name, "n")))
}

func span(t testing.TB, text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func number(t testing.TB, text string) uint64 {
	unit := uint64(1)
	for i, u := range []string{"KiB", "MiB", "GiB"} {
		if rest, ok := strings.CutSuffix(text, u); ok {
			text, unit = rest, 1<<(10*(i+1))
		}
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n * unit
}

// TestHistory: a node fails and comes back, while the placement leader changes.
func TestHistory(t *testing.T) {
	const healthy = "n1\nn2\nn3\nn4\nrange 3 - max n1* n2 n3"
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	var (
		log  []byte
		all  []string
		h    = &History{}
		now  = testNow
		step = func(after time.Duration, text string) *State {
			now += after
			s := parseState(t, text)
			s.Cluster.Now, s.Events = now, Events(log)
			news := h.Update(s, at.Add(now))
			for _, e := range news {
				all = append(all, e.Text)
			}
			log = AddEvents(s.Events, news, at.Add(now))
			return s
		}
	)
	step(0, healthy)
	step(time.Second, strings.Replace(healthy, "n3", "n3 silent=1s", 1)) // too short to be told
	step(time.Second, healthy)
	step(time.Second, strings.Replace(healthy, "n3", "n3 silent=5s", 1))
	h = &History{} // another leader, which has not heard from n3 itself
	s := step(time.Minute, strings.Replace(healthy, "n3", "n3 silent=2s", 1))
	if o := Make(s, h); o.Problems[0].SinceMs < 60_000 {
		t.Errorf("n3 is said to be silent for %d ms only", o.Problems[0].SinceMs)
	}
	step(time.Minute, healthy+"\nset paused=merge")
	step(time.Minute, strings.Replace(healthy, "n2", "n2 leaving", 1))
	// A silent node is removed: it does not answer again, and the two that are left may not fail.
	const three = "n1\nn2\nn3\nrange 3 - max n1* n2 n3"
	step(time.Minute, three)
	step(time.Minute, strings.Replace(three, "n3", "n3 silent=10s", 1))
	step(10*time.Second, strings.Replace(three, "n3", "n3 silent=20s", 1))
	step(time.Minute, "n1\nn2\nn3 gone\nrange 3 - max n1* n2")
	step(time.Minute, three)
	want := []string{
		"n1 is the placement leader", "n3 is unreachable", "n3 is reachable again, after 2m5s", "merge is paused",
		"n2 is decommissioning",
		"merge was resumed",
		"n2 is no longer decommissioning", "n3 is unreachable", "no fault tolerance left",
		"n3 was removed from the cluster", "fault tolerance restored, after 2m10s",
	}
	if got := strings.Join(all, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("got\n%s\nwant\n%s", got, strings.Join(want, "\n"))
	}
	if got := len(Events(log)); got != len(want) {
		t.Errorf("%d events are kept, want %d", got, len(want))
	}
	if got := Events(AddEvents(Events(log), nil, at.Add(now+eventsFor+time.Hour))); len(got) != 0 {
		t.Errorf("old events stay: %v", got)
	}
	many := make([]*pontoonpb.Event, 10*eventsMax)
	for i := range many {
		many[i] = &pontoonpb.Event{TimeUnixMs: at.UnixMilli(), Text: strconv.Itoa(i)}
	}
	if got := Events(AddEvents(nil, many, at)); len(got) != eventsMax ||
		got[0].Text != strconv.Itoa(9*eventsMax) {
		t.Errorf("%d events are kept, from %s on", len(got), got[0].Text)
	}
}
