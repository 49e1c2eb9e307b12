package control

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestLeadersBeforeUpgrade: nodes of an earlier release gather all leaders. So placement must not spread them
// before the end of an upgrade, however busy a node is.
func TestLeadersBeforeUpgrade(t *testing.T) {
	now := time.Hour
	auto := balancer.Settings{LeaderPolicy: balancer.LeadersAuto}
	s := newService(Config{Node: 1, Clock: clock.NewVirtual(1, now), Balance: auto})
	nodes := []catalog.Node{{ID: 1, DiskID: 1}, {ID: 2, DiskID: 2}}
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: nodes})
	s.reports.forget()
	for id, used := range map[uint64]float64{1: 0.1, 2: 0.01} {
		s.reports.take(now, &pontoonpb.NodeReport{Node: id, Whole: true, Cpus: 0.1, UsedCpus: used})
	}
	choose := func() (out *setting.LeadersChoice) {
		var h balancer.Chooser
		for i := 0; i < 60 && out == nil; i++ {
			c := s.cluster()
			c.Now += time.Duration(i) * time.Second
			out = s.newChoice(&h, c)
		}
		return out
	}
	c := choose()
	if c == nil || !c.Spread || c.Why == "" {
		t.Fatalf("with a saturated node: %v", c)
	}
	value, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	put := func(name, value string) {
		s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
			PutSetting: &pontoonpb.SettingRecord{Name: name, Value: []byte(value)}}})
	}
	put(setting.Leaders, string(value))
	if set := s.cluster().Settings; set.LeaderPolicy != balancer.LeadersSpread || set.Why != c.Why {
		t.Errorf("the choice is not in the settings: %+v", set)
	}
	if c := choose(); c != nil {
		t.Errorf("the same again: %v", c)
	}
	put(setting.Balance, `{"leaderPolicy": 0}`)
	if c := choose(); c == nil || c.Spread {
		t.Errorf("the choice does not follow an operator's policy: %v", c)
	}
}

// TestSettingsOf: what an operator has set counts more than the flag, and the cluster's choice only if both
// leave it to the cluster.
func TestSettingsOf(t *testing.T) {
	const spread = `{"spread": true, "why": "a is busy"}`
	for _, tc := range []struct {
		flag        balancer.LeaderPolicy
		set, choice string
		want        balancer.LeaderPolicy
		automatic   bool
	}{
		{balancer.LeadersAuto, "", "", balancer.LeadersGathered, true},
		{balancer.LeadersAuto, "", spread, balancer.LeadersSpread, true},
		{balancer.LeadersAuto, `{"splitBytes": 5000000}`, spread, balancer.LeadersSpread, true},
		{balancer.LeadersAuto, `{"leaderPolicy": 0}`, spread, balancer.LeadersGathered, false},
		{balancer.LeadersAuto, `{"leaderPolicy": 1}`, "", balancer.LeadersSpread, false},
		{balancer.LeadersGathered, `{"leaderPolicy": null}`, spread, balancer.LeadersSpread, true},
		{balancer.LeadersSpread, `{"leaderPolicy": null}`, "", balancer.LeadersGathered, true},
		{balancer.LeadersGathered, "", spread, balancer.LeadersGathered, false},
		{balancer.LeadersAuto, "no JSON", spread, balancer.LeadersSpread, true},
	} {
		got, err := SettingsOf(balancer.Settings{LeaderPolicy: tc.flag}, []byte(tc.set), []byte(tc.choice))
		if failed := err != nil; failed != (tc.set == "no JSON") {
			t.Errorf("%+v: %v", tc, err)
		}
		if got.LeaderPolicy != tc.want || got.Automatic != tc.automatic {
			t.Errorf("%+v: %v, %v", tc, got.LeaderPolicy, got.Automatic)
		}
	}
}

// TestReservationBeforeUpgrade: the sequencer's node is reserved only once no earlier release can become the placement leader,
// and the next leader continues from the stored choice.
func TestReservationBeforeUpgrade(t *testing.T) {
	now := time.Hour
	auto := balancer.Settings{LeaderPolicy: balancer.LeadersAuto}
	s := newService(Config{Node: 1, Clock: clock.NewVirtual(1, now), Balance: auto})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 1}}})
	s.reports.forget()
	finishUpgrade := func(features ...string) {
		s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_FinishUpgrade{
			FinishUpgrade: &pontoonpb.FinishUpgrade{Features: features}}})
	}
	// lead runs a new placement leader of nine nodes for two minutes.
	lead := func(usedCPUs float64) balancer.Settings {
		var h balancer.Chooser
		for second := range 120 {
			c := s.cluster()
			c.Now += time.Duration(second) * time.Second
			c.Nodes = nil
			for id := range ids.NodeID(9) {
				c.Nodes = append(c.Nodes, balancer.Node{ID: id + 1, Live: true, CPUs: 1, UsedCPUs: usedCPUs})
			}
			if choice := s.newChoice(&h, c); choice != nil {
				value, _ := json.Marshal(choice) // it always has a JSON form
				s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
					PutSetting: &pontoonpb.SettingRecord{Name: setting.Leaders, Value: value}}})
			}
		}
		return s.cluster().Settings
	}
	finishUpgrade(catalog.Baseline()...)
	if set := lead(1); set.LeaderPolicy != balancer.LeadersSpread || set.Reserved {
		t.Errorf("before the end of the upgrade: %+v", set)
	}
	finishUpgrade(catalog.Features()...)
	if set := lead(1); !set.Reserved {
		t.Errorf("after the upgrade: %+v", set)
	}
	if set := lead(0.3); !set.Reserved {
		t.Errorf("under the next placement leader, whose node is not saturated: %+v", set)
	}
}
