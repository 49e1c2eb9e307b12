package steplog

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var start = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

func threeNodes() *balancer.Cluster {
	return &balancer.Cluster{Nodes: []balancer.Node{{ID: 1, Name: "a", Live: true}, {ID: 2, Name: "b", Live: true}, {ID: 3, Name: "c", Live: true}}}
}

func TestExplain(t *testing.T) {
	add := balancer.Step{Kind: balancer.AddLearner, Range: 7, Node: 3, Scheduler: balancer.Hot, Reason: "a is busy"}
	finish := func(kind balancer.StepKind, node, remove ids.NodeID) balancer.Step {
		return balancer.Step{Kind: kind, Range: 7, Node: node, Remove: remove, Scheduler: balancer.Finish, Reason: "it is time"}
	}
	split := balancer.Step{Kind: balancer.Split, Range: 7, Key: []byte("secret"), Scheduler: "split", Reason: `the rule for "secret" ends`}
	merge := balancer.Step{Kind: balancer.Merge, Range: 7, Other: 8, Scheduler: "merge", Reason: "small"}
	type steps = []balancer.Step
	for _, c := range []struct {
		steps steps
		of    ids.RangeID
		want  []string
	}{
		{steps{add}, 7, []string{"began a copy to c, 2.0 MiB (hot: a is busy)"}},
		{steps{add, finish(balancer.TransferLeader, 3, 0), finish(balancer.TransferLeader, 2, 0), finish(balancer.Promote, 3, 1)}, 7,
			[]string{"moved from a to c, 2.0 MiB (hot: a is busy)", "transferred leadership from a to b (hot: it is time)"}},
		{steps{add, finish(balancer.Promote, 3, 0), finish(balancer.RemoveReplica, 0, 3)}, 7,
			[]string{"removed the replica on c (finish: it is time)", "added a replica on c, 2.0 MiB (hot: a is busy)"}},
		{steps{add, finish(balancer.RemoveReplica, 0, 3)}, 7,
			[]string{"canceled a copy to c, 2.0 MiB (hot: a is busy; canceled because it is time)"}},
		{steps{add, finish(balancer.Promote, 2, 1)}, 7,
			[]string{"moved from a to b (finish: it is time)", "began a copy to c, 2.0 MiB (hot: a is busy)"}},
		{steps{split, merge}, 7, []string{"absorbed range 8 (merge: small)", "split off ranges 8 and 9 (split: the rule for …)"}},
		{steps{split, merge}, 8, []string{"merged into range 7 (merge: small)", "created by a split of range 7 (split: the rule for …)"}},
		{steps{add, split}, 10, nil},
	} {
		l := Decode(nil, start)
		for _, s := range c.steps {
			l.Add(start, Done{Step: s, Size: 2 << 20, Leader: 1, Created: []ids.RangeID{8, 9}})
			l = Decode(l.Encode(start), time.Time{}) // each step is another leader's
		}
		var got []string
		for _, line := range l.Explain(start.Add(time.Minute), threeNodes(), c.of)[1:] {
			got = append(got, strings.TrimPrefix(line, "2030-01-02 03:04:05Z (60s ago): "))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("after %v, range %d has %q, want %q", c.steps, c.of, got, c.want)
		}
	}
}

func randomStep(r *rand.Rand, ranges int) Done {
	causes := append(balancer.SchedulerNames(), Operator)
	reason := make([]byte, r.IntN(2*reasonMax))
	for i := range reason {
		reason[i] = byte('#' + r.IntN(90)) // hard to compress
	}
	return Done{Size: r.Uint64N(1 << 30), Leader: ids.NodeID(r.Uint64()),
		Kind: balancer.StepKind(1 + r.IntN(6)), Range: ids.RangeID(1 + r.IntN(ranges)), Node: ids.NodeID(1 + r.IntN(3)),
		Remove: ids.NodeID(r.IntN(4)), Scheduler: causes[r.IntN(len(causes))], Reason: string(reason)}
}

// TestTotalsAndBounds compares the totals of two days of random steps with a plain list, while the changes overflow.
func TestTotalsAndBounds(t *testing.T) {
	for seed, ranges := range []int{3, 200, 10_000} {
		r := rand.New(rand.NewPCG(uint64(seed), 0))
		l, now := Decode(nil, start), start
		var all []Done
		var times []time.Time
		for i := range 20_000 {
			now = now.Add(time.Duration(r.Int64N(int64(18 * time.Second))))
			all, times = append(all, randomStep(r, ranges)), append(times, now)
			if all[i].Scheduler = l.Add(now, all[i]); len(l.Changes) >= 2*changesMax {
				t.Fatalf("seed %d: %d changes in memory", seed, len(l.Changes))
			}
			if i%5000 != 4999 {
				continue
			}
			value := l.Encode(now)
			if l = Decode(value, now); len(value) > encodedMax || len(l.Changes) > min(changesMax, ranges*(rangeChangesMax+1)) {
				t.Fatalf("seed %d: %d bytes with %d changes", seed, len(value), len(l.Changes))
			}
			if last := l.Changes[len(l.Changes)-1]; last.At != now.UnixMilli() || last.Range != all[i].Range {
				t.Fatalf("seed %d: the newest change is %+v after %v", seed, last, all[i].Step)
			}
		}
		for _, later := range []time.Duration{0, 30 * time.Minute, 23 * time.Hour, 25 * time.Hour} {
			for w, got := range map[window]series{hour: l.Hour, day: l.Day} {
				want, from := map[string]Totals{}, now.Add(later-w.length).Truncate(w.bucket)
				for i, d := range all {
					if sum := want[d.Scheduler]; !times[i].Before(from) {
						if sum.Steps++; d.Kind == balancer.AddLearner {
							sum.Copies, sum.Bytes = sum.Copies+1, sum.Bytes+d.Size
						}
						want[d.Scheduler] = sum
					}
				}
				if sum := got.sum(w, now.Add(later)); !reflect.DeepEqual(sum, want) {
					t.Errorf("seed %d: %v later, the last %v has %v, want %v", seed, later, w.length, sum, want)
				}
			}
		}
	}
}

func TestMoveCountsUnderItsCause(t *testing.T) {
	l := Decode(nil, start)
	for _, s := range []balancer.Step{
		{Kind: balancer.AddLearner, Range: 7, Node: 3, Scheduler: balancer.Decommission},
		{Kind: balancer.TransferLeader, Range: 7, Node: 2, Scheduler: balancer.Finish},
		{Kind: balancer.Promote, Range: 8, Node: 3, Remove: 1, Scheduler: balancer.Finish}, // its copy is not recorded
		{Kind: balancer.Promote, Range: 7, Node: 3, Remove: 1, Scheduler: balancer.Finish},
	} {
		l.Add(start, Done{Step: s})
	}
	want := map[string]Totals{balancer.Decommission: {Steps: 3, Copies: 1}, balancer.Finish: {Steps: 1}}
	if got := l.Day.sum(day, start); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestChangesSince(t *testing.T) {
	l := Decode(nil, start)
	for i := range 3 * changesShown {
		l.Add(time.UnixMilli(int64(i)), Done{Kind: balancer.Split, Range: ids.RangeID(i)})
	}
	for since, want := range map[int64]int{0: changesShown, changesShown: 2 * changesShown, 3 * changesShown: 0} {
		if got := len(l.Summary(start, threeNodes(), Moving, since).Changes); got != want {
			t.Errorf("since %d: got %d changes, want %d", since, got, want)
		}
	}
}

func TestWrongClock(t *testing.T) {
	r, l := rand.New(rand.NewPCG(1, 0)), Decode(nil, start)
	l.Add(start, randomStep(r, 10))
	l.Add(start.AddDate(1, 0, 0), randomStep(r, 10))
	l = Decode(l.Encode(time.Time{}), start)
	if causes := l.Summary(start, threeNodes(), Moving, 0).Causes; len(causes) != 1 || causes[0].Day.Steps != 1 {
		t.Errorf("got %v, want only the step with the right time", causes)
	}
	for range 5000 {
		l.Add(start.Add(time.Duration(r.Int64())), randomStep(r, 10))
	}
	if size := len(l.Encode(time.Time{})); size > encodedMax {
		t.Errorf("the record has %d bytes after the clock jumped about", size)
	}
}

func TestTransfersDoNotDisplaceMoves(t *testing.T) {
	l := Decode(nil, start)
	l.Add(start, Done{Kind: balancer.AddLearner, Range: 1, Node: 2})
	for id := range ids.RangeID(5 * changesMax) {
		l.Add(start, Done{Kind: balancer.TransferLeader, Range: id, Node: 2})
	}
	if got := Decode(l.Encode(start), start).Summary(start, threeNodes(), Moving, 0).Changes; len(got) != 1 || got[0].Kind != "copy" {
		t.Errorf("got %v, want the copy", got)
	}
}

func TestCorruptRecordStartsOver(t *testing.T) {
	l := Decode(nil, start)
	l.Add(start, Done{Kind: balancer.Split, Range: 1})
	value, later := l.Encode(start), start.Add(time.Hour)
	if got := Decode(value[:len(value)/2], later); !reflect.DeepEqual(got, &Log{Since: later.UnixMilli()}) {
		t.Errorf("got %+v", got)
	}
}

func TestEveryCauseHasMeaning(t *testing.T) {
	for _, name := range balancer.SchedulerNames() {
		if meanings[name] == "" {
			t.Errorf("the scheduler %s has none", name)
		}
	}
}

func TestStatus(t *testing.T) {
	type state = overview.State
	for i, c := range []struct {
		want   string
		change func(s *state)
	}{
		{AtRest, func(*state) {}},
		{Waiting, func(s *state) { s.Plan.AwaitsSizes = true }},
		{AtRest, func(s *state) { s.Jobs = []*pontoonpb.JobRecord{{Kind: catalog.JobPin, UntilUnix: 1}} }},
		{AtRest, func(s *state) { s.Cluster.Nodes[0].Live, s.Cluster.Nodes[0].State = false, balancer.Gone }},
		{AtRest, func(s *state) {
			s.Plan.Refusals = []balancer.Refusal{{Scheduler: "split", Range: 3, Reason: "one key"}}
		}},
		{Unknown, func(s *state) { s.Listening = true }},
		{Unknown, func(s *state) { s.Plan = nil }},
		{Active, func(s *state) { s.Doing = make([]overview.Doing, 1) }},
		{Active, func(s *state) { s.Plan.Steps = make([]balancer.Step, 1) }},
		{Active, func(s *state) { s.Work.Active = true }},
		{Paused, func(s *state) { s.Cluster.Settings.Paused = map[string]bool{balancer.Hot: true} }},
		{Waiting, func(s *state) { s.Work.Replicas = 1 }},
		{Waiting, func(s *state) { s.Plan.Refusals = []balancer.Refusal{{Reason: "waiting for a slot"}} }},
		{Waiting, func(s *state) { s.Plan.Refusals = []balancer.Refusal{{Scheduler: balancer.Drain}} }},
		{Waiting, func(s *state) { s.Plan.Health.TooFew = 1 }},
		{Waiting, func(s *state) { s.Cluster.Nodes[0].Live = false }},
		{Waiting, func(s *state) { s.Jobs = []*pontoonpb.JobRecord{{Kind: catalog.JobMove}} }},
		{Waiting, func(s *state) { s.Leaderless = map[ids.RangeID]time.Duration{3: 0} }},
	} {
		s := &state{Cluster: threeNodes(), Leader: 1, Plan: &balancer.Plan{}}
		if c.change(s); StatusOf(s).State != c.want {
			t.Errorf("case %d: got %v, want %s", i, StatusOf(s), c.want)
		}
	}
}

// TestStepEndsRest: a step between two plans must not be hidden by the rest that both of them see.
func TestStepEndsRest(t *testing.T) {
	l, later := Decode(nil, start), start.Add(time.Minute)
	summary := func() *pontoonpb.BalanceHistory { return l.Summary(later, threeNodes(), Status{State: AtRest}, 0) }
	if !l.SetRest(start, true) || l.SetRest(later, true) || summary().RestSinceUnixMs != start.UnixMilli() {
		t.Errorf("a lasting rest: %v", summary())
	}
	if l.Add(later, Done{Kind: balancer.Split}); summary().State != Unknown {
		t.Errorf("after a step: %v", summary())
	}
	if l.SetRest(later, true); summary().RestSinceUnixMs != later.UnixMilli() {
		t.Errorf("after the next plan: %v", summary())
	}
}

func TestManual(t *testing.T) {
	// A range is written as its one-digit ID, start and end.
	ranges := func(text string) (out []balancer.Range) {
		for r := range strings.FieldsSeq(text) {
			span := ids.Span{Start: []byte(r[1:2]), End: []byte(r[2:3])}
			out = append(out, balancer.Range{Desc: &ids.Descriptor{ID: ids.RangeID(r[0] - '0'), Span: span}})
		}
		return out
	}
	l := Decode(nil, start)
	l.Add(start, Done{Kind: balancer.Split, Range: 3, Created: []ids.RangeID{9}})
	for _, c := range []struct{ before, after, want string }{
		{"3am 4mz", "3am 4mz", ""},
		{"3am 4mz", "3ac 5cd 6dm 4mz", "split 3 0 [5 6];"},
		{"3am 4mp 5pz", "3ap 5ps 6sz", "merge 3 4 [];split 5 0 [6];"},
		{"3am 4mz", "3ac 9cm 4mz", ""}, // a step did it
		{"3am 4mp 5pz", "3am 5pz", ""}, // the directory has a gap
		{"3am 5pz", "3am 4mp 5pz", ""},
		{"7az", "7am 4mz", ""}, // its step failed halfway
	} {
		got := ""
		for _, d := range l.Manual(ranges(c.before), ranges(c.after), map[ids.RangeID]bool{7: true}) {
			got += fmt.Sprintf("%v %d %d %d;", d.Kind, d.Range, d.Other, d.Created)
		}
		if got != c.want {
			t.Errorf("from %s to %s: got %q, want %q", c.before, c.after, got, c.want)
		}
	}
	after := ranges("3am 4mz")
	after[0].Doing = &balancer.Step{Kind: balancer.Split}
	if got := l.Manual(ranges("3az"), after, nil); got != nil {
		t.Errorf("a split in flight counts as manual: %v", got)
	}
}

func TestPastChangesReadAsPast(t *testing.T) {
	l := Decode(nil, start)
	l.Add(start, Done{
		Kind: balancer.AddLearner, Range: 7, Node: 3, Scheduler: balancer.Replicas,
		Reason: "moving to a, b, c, which evens out replicas by disk size"})
	sized := func(id ids.RangeID, start, end string) balancer.Range {
		return balancer.Range{Desc: &ids.Descriptor{ID: id, Span: ids.Span{Start: []byte(start), End: []byte(end)}}}
	}
	for _, split := range l.Manual([]balancer.Range{sized(7, "a", "z")}, []balancer.Range{sized(7, "a", "m"), sized(8, "m", "z")}, nil) {
		l.Add(start, split)
	}
	var got []string
	for _, c := range l.Summary(start, threeNodes(), Status{}, 0).Changes {
		got = append(got, c.Reason)
	}
	if want := []string{"requested by a command such as range split or presplit", "evens out replicas by disk size"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if lines := strings.Join(l.Explain(start, threeNodes(), 7), "\n"); strings.Contains(lines, "moving") {
		t.Errorf("range explain says:\n%s", lines)
	}
}
