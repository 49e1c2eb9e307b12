package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

func (o *operated) history() *pontoonpb.BalanceHistory {
	return checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{History: true})).History
}

// awaitRest returns the history once a rest has lasted long enough to be saved.
func (o *operated) awaitRest() (h *pontoonpb.BalanceHistory) {
	o.t.Helper()
	o.await("the cluster is at rest", 3*time.Minute, func() bool {
		h = o.history()
		return h.State == "at-rest" && time.Since(time.UnixMilli(h.RestSinceUnixMs)) > 10*time.Second
	})
	return h
}

func (o *operated) wantExplained(id uint64, texts ...string) {
	o.t.Helper()
	lines := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{RangeId: id, History: true})).Lines
	if !slices.ContainsFunc(lines, func(line string) bool {
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) })
	}) {
		o.t.Errorf("range %d has no line with %q:\n%s", id, texts, strings.Join(lines, "\n"))
	}
}

// TestMovesAreOnRecord: what moved, and why, survives a change of the placement leader and a restart of all nodes.
func TestMovesAreOnRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "aaaaa", nil)
		o.awaitRest()
		parent := o.at("m").Range.Id
		checked(o.admin().RangeSplit(o.ctx, &pontoonpb.RangeSplitRequest{Key: []byte("m")}))
		o.awaitRest()
		time.Sleep(2 * time.Second) // the next plan finds the split
		id := o.at("m").Range.Id
		o.wantExplained(id, fmt.Sprint("created by a split of range ", parent), "(operator: ")

		on, _ := o.nodesOf("m")
		leaving := on[slices.IndexFunc(on, func(n uint64) bool { return o.machine(n).n != o.node() && n != uint64(o.node().Sequencer()) })]
		gone := o.machine(leaving)
		moved := []string{"moved from " + gone.cfg.Name + " to ", "(decommission: "}
		configure := func(value string) {
			checked(o.admin().SettingPut(o.ctx, &pontoonpb.SettingRecord{Name: setting.Balance, Value: []byte(value)}))
		}
		configure(`{"Replicas": 3, "Paused": {"decommission": true}}`)
		o.setState(leaving, pontoonpb.NodeState_NODE_LEAVING)
		time.Sleep(time.Second)
		o.hold("no rest is claimed", 10*time.Second, func() bool { return o.history().RestSinceUnixMs == 0 })
		configure(`{"Replicas": 3}`)
		want := o.awaitRest()
		gone.stop()
		o.wantExplained(id, moved...)
		if !slices.ContainsFunc(want.Causes, func(c *pontoonpb.CauseTotals) bool { return c.Cause == "decommission" && c.Hour.Copies > 0 }) {
			t.Errorf("the decommission has no copies: %v", want.Causes)
		}

		check := func(when string) {
			got := o.awaitRest()
			o.wantExplained(id, moved...)
			for _, was := range want.Causes {
				if was.Day.Copies > 0 && !slices.ContainsFunc(got.Causes, func(c *pontoonpb.CauseTotals) bool {
					return c.Cause == was.Cause && c.Day.Copies >= was.Day.Copies && c.Day.Bytes >= was.Day.Bytes
				}) {
					t.Errorf("%s, %v is missing from %v", when, was, got.Causes)
				}
			}
			if got.SinceUnixMs != want.SinceUnixMs || !slices.ContainsFunc(got.Changes, func(c *pontoonpb.PastChange) bool {
				return proto.Equal(c, want.Changes[0])
			}) {
				t.Errorf("%s, the record is %v, but it was %v", when, got, want)
			}
		}
		leader := o.machine(uint64(o.node().Sequencer()))
		leader.stop()
		time.Sleep(3 * time.Second)
		leader.start()
		time.Sleep(3 * time.Second)
		if o.node().Sequencer() == leader.n.ID() {
			t.Fatal("the placement leader has not changed")
		}
		check("under a new placement leader")

		o.ms = slices.DeleteFunc(slices.Clone(o.ms), func(m *machine) bool { return m == gone })
		for _, m := range o.ms {
			m.stop()
		}
		startAll(o.ms)
		time.Sleep(3 * time.Second)
		check("after a restart")
	})
}

func TestSingleNodeComesToRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "a", func(c *Config) { c.Replicas = 0 })
		since := o.awaitRest().RestSinceUnixMs
		o.hold("the rest lasts", 30*time.Second, func() bool { return o.history().RestSinceUnixMs == since })
	})
}
