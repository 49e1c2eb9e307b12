package admincmd

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// newerCluster is a fakeCluster with an overview. n3 is dead, and its replicas are being
// replaced.
type newerCluster struct {
	*fakeCluster
	state *overview.State
}

func newNewerCluster() *newerCluster {
	c := &newerCluster{newFakeCluster(), &overview.State{
		Cluster: &balancer.Cluster{
			Now: time.Hour,
		}, Leader: 10, Plan: &balancer.Plan{}, Jobs: []*pontoonpb.JobRecord{{Id: 1}},
		Doing: []overview.Doing{{
			Step: balancer.Step{
				Kind:      balancer.TransferLeader,
				Range:     4,
				Node:      10,
				Scheduler: "leaders",
				Reason:    "n2 leads more than its share",
			},
			For: 42 * time.Second,
		}},
		Events: []*pontoonpb.Event{
			{TimeUnixMs: 1_767_323_045_000, Kind: "placement-leader", Text: "n1 is the placement leader", Node: 10},
			{TimeUnixMs: 1_767_323_105_000, Kind: "node-silent", Text: "n3 is unreachable", Node: 12},
			{TimeUnixMs: 1_767_323_105_000, Kind: "no-node-may-fail", Text: "no fault tolerance left"},
		},
	}}
	s := c.state
	for i, n := range c.nodes {
		b := balancer.Node{
			ID: ids.NodeID(n.Node.Id), Name: n.Node.Name, Live: i != 2, CapacityBytes: n.CapacityBytes,
			FreeBytes: n.FreeBytes,
		}
		more := overview.Node{Record: n.Node, Report: &pontoonpb.NodeReport{Version: "0.1.0"}}
		more.Report.Rates = &pontoonpb.Rates{
			Writes: 2706.7, Reads: 10466.7, Events: 17333.3, WriteP99Us: 11_000, ReadP99Us: 4_000,
			EventLateMs: 200,
		}
		if i == 2 {
			more.Silent = 41 * time.Second
			b.Silent = more.Silent
		}
		s.Cluster.Nodes, s.Nodes = append(s.Cluster.Nodes, b), append(s.Nodes, more)
	}
	for i, r := range c.ranges {
		d := &ids.Descriptor{
			ID:   ids.RangeID(r.Range.Id),
			Span: ids.Span{Start: r.Range.Start, End: r.Range.End},
		}
		b := balancer.Range{
			Desc:   d,
			Leader: ids.NodeID(r.Leader),
			Writes: float64(i),
			Reads:  float64(100 * i),
			Bytes:  3 << 20,
		}
		for _, rep := range r.Range.Replicas {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: ids.NodeID(rep.Node),
				Replica: ids.ReplicaID(rep.Replica)})
			b.CaughtUp = append(b.CaughtUp, ids.NodeID(rep.Node))
		}
		s.Cluster.Ranges = append(s.Cluster.Ranges, b)
	}
	return c
}

func (c *newerCluster) Overview(
	context.Context,
	*pontoonpb.OverviewRequest,
) (*pontoonpb.OverviewResponse, error) {
	o := overview.Make(c.state, nil)
	o.ClusterId, o.Revision = 255, 21
	return o, nil
}

func (c *newerCluster) Ranges(
	_ context.Context,
	r *pontoonpb.RangesRequest,
) (*pontoonpb.RangesResponse, error) {
	return overview.Rows(c.state, r)
}

var clockTime = regexp.MustCompile(`\b\d\d:\d\d:\d\d\b`)

// TestOverviewCommands compares the output of the commands that show an overview.
func TestOverviewCommands(t *testing.T) {
	c := newNewerCluster()
	addr := c.serveAs(t, c)
	var b strings.Builder
	for _, line := range []string{
		"cluster status", "cluster status -o json", "cluster events", "top --by nodes", "top",
		"top --by prefixes", "top users", "top --by colour",
	} {
		b.WriteString("$ pontoon " + line + "\n" + runLine(t, line, addr) + "\n")
	}
	golden.Check(t, "overview.txt", clockTime.ReplaceAllString(b.String(), "HH:MM:SS"))
}

// TestDiskWarning: a nearly full disk is reported, but a cluster that works stays healthy for scripts.
func TestDiskWarning(t *testing.T) {
	c := newNewerCluster()
	nodes := c.state.Cluster.Nodes
	nodes[2].Live, nodes[0].FreeBytes = true, nodes[0].CapacityBytes/8
	c.state.Cluster.Ranges = []balancer.Range{{Leader: nodes[0].ID, Desc: &ids.Descriptor{
		ID: 3, Replicas: []ids.ReplicaDesc{{Node: nodes[0].ID}, {Node: nodes[1].ID}, {Node: nodes[2].ID}},
	}}}
	addr := c.serveAs(t, c)
	for line, want := range map[string]string{
		"cluster status":         "No problems, but a disk is nearly full.\nWARNING    disk nearly full: n1 88%",
		"cluster status -o json": "\"warnings\": [\n    \"disk nearly full: n1 88%",
		"top --by nodes":         "warning: disk nearly full: n1 88%",
	} {
		if got := runLine(t, line, addr); !strings.Contains(got, want) || strings.Contains(got, "exit code") {
			t.Errorf("%s: expected %q and exit code 0:\n%s", line, want, got)
		}
	}
}

func TestStatusHeader(t *testing.T) {
	for want, change := range map[string]func(*overview.State){
		"Cluster    ff, revision unknown\n": func(s *overview.State) { s.Leader = 0 },
		"Copysets   only 5 of 6 node pairs": func(s *overview.State) { s.Cluster.Nodes[2].Live = true },
	} {
		c := newNewerCluster()
		change(c.state)
		if got := runLine(t, "cluster status", c.serveAs(t, c)); !strings.Contains(got, want) {
			t.Errorf("expected %q in\n%s", want, got)
		}
	}
}

// TestNarrow: on a terminal of 80 columns nothing is longer, and no word is lost.
func TestNarrow(t *testing.T) {
	c := newNewerCluster()
	o, _ := c.Overview(t.Context(), nil)
	a := &cli.Conn{Names: map[uint64]string{}, Gone: map[uint64]bool{}}
	v := newClusterView(a, o)
	var narrow, wide strings.Builder
	if err := v.Print(&term.Terminal{Writer: &narrow, Width: func() int { return 80 }}, false); err != nil {
		t.Fatal(err)
	}
	if err := v.Print(&wide, false); err != nil {
		t.Fatal(err)
	}
	if strings.Join(
		strings.Fields(narrow.String()),
		" ",
	) != strings.Join(
		strings.Fields(wide.String()),
		" ",
	) {
		t.Errorf("other words:\n%s\n%s", narrow.String(), wide.String())
	}
	screen := topScreen{}
	d := &topData{overview: o, table: make([]string, 100)}
	for _, problems := range []bool{false, true} {
		screen.problems = problems
		lines := screen.draw(d, term.DefaultWidth, term.DefaultHeight)
		if len(lines) > term.DefaultHeight {
			t.Errorf("%d lines are drawn", len(lines))
		}
		narrow.WriteString(strings.Join(lines, "\n") + "\n")
	}
	for line := range strings.Lines(narrow.String()) {
		if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > 80 {
			t.Errorf("%d columns: %s", n, line)
		}
	}
	golden.Check(t, "narrow.txt", clockTime.ReplaceAllString(narrow.String(), "HH:MM:SS"))
}

func TestTopKeys(t *testing.T) {
	s := topScreen{}
	for _, key := range "3/ab\x7fc\rp" {
		if !s.press(key) {
			t.Fatalf("%q ends the command", key)
		}
	}
	if want := (topScreen{view: 2, filter: "ac", problems: true}); s != want {
		t.Errorf("%+v, want %+v", s, want)
	}
	if s.press(27); s.filter != "" || s.problems {
		t.Errorf("after Esc: %+v", s)
	}
	s.press('/')
	if !s.press('q') || s.press(3) {
		t.Error("in a filter q is a letter, and Ctrl-C ends")
	}
	s.press('\r')
	if s.press('q') {
		t.Error("q does not end")
	}
}

// TestTopLoop: a key changes what is shown, and the screen stays when the cluster does not answer.
func TestTopLoop(t *testing.T) {
	c := newNewerCluster()
	o := cli.ConnOptions{Endpoints: []string{c.serveAs(t, c)}, Timeout: 10 * time.Second}
	var out cmdtest.Output
	keys, done := make(chan rune), make(chan error, 1)
	go func() {
		done <- o.WithConn(t.Context(), func(ctx context.Context, a *cli.Conn) error {
			size := func() (int, int) { return term.DefaultWidth, term.DefaultHeight }
			return runTop(ctx, a, &topScreen{}, keys, &out, size, 10*time.Millisecond)
		})
	}()
	until := func(text string) {
		t.Helper()
		for range 1000 {
			if strings.Contains(out.String(), text) {
				return
			}
			time.Sleep(5 * time.Millisecond)
		}
		t.Fatalf("%q does not come:\n%s", text, out.String())
	}
	until("lease:min")
	keys <- '3'
	until("VERSION")
	keys <- 'p'
	until("IN PROGRESS")
	keys <- 'q'
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestEventsSinceAndLimit(t *testing.T) {
	c := newNewerCluster()
	addr := c.serveAs(t, c)
	events := func(flags string) []string {
		return regexp.MustCompile(`"text": .*`).FindAllString(runLine(t, "cluster events -o json "+flags, addr), -1)
	}
	all := events("--since 2001-01-01")
	if newest := events("-n 1"); len(all) < 2 || !slices.Equal(newest, all[len(all)-1:]) {
		t.Errorf("-n 1 lists %q of %q", newest, all)
	}
	if none := events("--since 2999-01-01"); len(none) > 0 {
		t.Errorf("these events are in the future: %q", none)
	}
}
