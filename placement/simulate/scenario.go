package simulate

import (
	"cmp"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/rule/rulefile"
	"github.com/pontoon-kv/pontoon/placement/setting"
	yamlv3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"
)

// Scenario describes a cluster and its events.
type Scenario struct {
	// About is a description in one line.
	About string `json:"about"`
	Seed  uint64 `json:"seed"`
	// PlanEvery is the time between two plans (1s to 10s, by the number of ranges, as in a real cluster). The run ends
	// when no events are left and nothing was planned for CalmFor (15m), or after StopAfter (48h).
	PlanEvery Duration `json:"planEvery"`
	CalmFor   Duration `json:"calmFor"`
	StopAfter Duration `json:"stopAfter"`
	// Bandwidth is the rate at which a node sends snapshots, and at which it receives them, in bytes per
	// second (128MiB).
	Bandwidth Amount      `json:"bandwidth"`
	Nodes     []NodeGroup `json:"nodes"`
	Ranges    RangeGroup  `json:"ranges"`
	Settings  Settings    `json:"settings"`
	Rules     []rule.Rule `json:"rules"`
	Events    []Event     `json:"events"`
	Expect    Expect      `json:"expect"`
	// Prefixes says how many of the ranges begin with a key prefix. The others divide the keyspace evenly.
	Prefixes map[string]int `json:"prefixes"`
	// Data describes the keys in place of Ranges. It begins in one range, and the scenario starts once the balancer
	// has split and spread it.
	Data []dataset `json:"data"`

	// Duration makes a run last for a fixed time after Warmup, with rates that are sampled as in a real cluster.
	// Result.Activity excludes the warm-up. Workload and CompactEvery require a duration.
	Duration Duration `json:"duration"`
	Warmup   Duration `json:"warmup"`
	// Workload shifts the load over time.
	Workload []shift `json:"workload"`
	// CompactEvery is the time between compactions. Without it, writes leave no history.
	CompactEvery Duration `json:"compactEvery"`

	live *balancer.Cluster // see ParseFor
}

// NodeGroup is a number of equal nodes.
type NodeGroup struct {
	Count int `json:"count"`
	// Capacity is the size of each node's disk (1TiB).
	Capacity Amount `json:"capacity"`
	// CPUs is the number of each node's CPUs (4). Saturated nodes split their ranges.
	CPUs float64 `json:"cpus"`
	// Labels have values that the nodes take in turn. The first label changes from node to node. The next
	// label changes whenever the first one starts again.
	Labels []Label `json:"labels"`
	// Empty nodes have no replicas at the start.
	Empty bool `json:"empty"`
}

// Label is a label and its values.
type Label struct {
	Name   string   `json:"name"`
	Values []string `json:"values"`
}

// RangeGroup describes the ranges. Amounts may be intervals: "8MiB-56MiB".
type RangeGroup struct {
	Count  int     `json:"count"`
	Size   Between `json:"size"`
	Writes Between `json:"writes"`
	Reads  Between `json:"reads"`
	// ValueSize is the size of one version. It adds to the cost of requests, and to history.
	ValueSize Amount `json:"valueSize"`
	// Drift is the share of the ranges whose load changes with each plan.
	Drift Amount `json:"drift"`
	// Scattered ranges start on random nodes instead of copysets, as in a cluster of an earlier release.
	Scattered bool `json:"scattered"`
}

// Settings are the settings of the balancer that a scenario may change.
type Settings struct {
	Replicas int `json:"replicas"`
	// SplitSize fixes the size of ranges. Without it, they split on demand.
	SplitSize    Amount   `json:"splitSize"`
	SplitLoad    Amount   `json:"splitLoad"`
	RepairAfter  Duration `json:"repairAfter"`
	MergeAfter   Duration `json:"mergeAfter"`
	SpreadBy     []string `json:"spreadBy"`
	Paused       []string `json:"paused"`
	Leaders      string   `json:"leaders"` // "gathered", "spread" or "auto"
	MovesPerNode int      `json:"movesPerNode"`
	MovesTotal   int      `json:"movesTotal"`
	StepsMax     int      `json:"stepsMax"`
}

// Event is something that happens at a time. Exactly one of its parts is set.
type Event struct {
	At Duration `json:"at"`
	// Add adds new, empty nodes.
	Add *NodeGroup `json:"add"`
	// Lose stops nodes. Decommission and Drain change their states.
	Lose         *Choice `json:"lose"`
	Decommission *Choice `json:"decommission"`
	Drain        *Choice `json:"drain"`
	// Slow makes nodes unfit to lead. Busy takes some of their CPUs for other work.
	Slow *Choice    `json:"slow"`
	Busy *otherWork `json:"busy"`
	// Load changes the load of some ranges, and Grow their size.
	Load *Change `json:"load"`
	Grow *Change `json:"grow"`
	// Rules sets placement rules.
	Rules *[]rule.Rule `json:"rules"`
}

// Choice selects nodes.
type Choice struct {
	// Nodes is the number of nodes, selected at random. 0 selects all that match.
	Nodes int `json:"nodes"`
	// Where selects only nodes with these labels.
	Where map[string]string `json:"where"`
	// For is the duration. 0 means permanently.
	For Duration `json:"for"`
}

// Change is a change of some ranges. The ranges are neighbours, because related keys are.
type Change struct {
	Ranges Amount  `json:"ranges"` // number or share of the ranges: 50 or 5%
	Size   Between `json:"size"`
	Writes Between `json:"writes"`
	Reads  Between `json:"reads"`
	// For is the duration of a load. 0 means permanently. A change of size is always permanent.
	For Duration `json:"for"`
}

// Expect has the expectations at the end. Those that are left out are not checked.
type Expect struct {
	// Imbalance bounds the distance of any node from the mean, by replicas and by bytes.
	Imbalance *Amount `json:"imbalance"`
	// FatalPairs bounds the share of the node pairs whose loss would stop a range.
	FatalPairs *Amount `json:"fatalPairs"`
	// Within bounds the time from the last event to the last step.
	Within *Duration `json:"within"`
	// MovesPerRange bounds the number of times that rebalancing moves a range between two events.
	MovesPerRange *int `json:"movesPerRange"`
	// PlanTime bounds the CPU time of any plan.
	PlanTime *Duration `json:"planTime"`
	// LostQuorum bounds the number of ranges that lose their quorum at some time. By default, only ranges may
	// lose it that no plan could have saved.
	LostQuorum *int `json:"lostQuorum"`
	// LeaderPolicies is how often the leader policy auto switches between colocated and spread leaders.
	LeaderPolicies *int `json:"leaderPolicies"`
	// StepsAtOnce bounds the steps of any plan after the first minute.
	StepsAtOnce *int `json:"stepsAtOnce"`
	// Ranges are the least and the greatest number of ranges at the end.
	Ranges *Between `json:"ranges"`
	// CopiedPerDay bounds the bytes copied per day, as a multiple of the stored data.
	CopiedPerDay *Amount `json:"copiedPerDay"`
	// Saturated bounds the share of the time in which some node is saturated.
	Saturated *Amount `json:"saturated"`
}

//go:embed scenarios
var builtIn embed.FS

// Names returns the names of the built-in scenarios.
func Names() (names []string) {
	entries, _ := fs.ReadDir(builtIn, "scenarios")
	for _, e := range entries {
		names = append(names, strings.TrimSuffix(e.Name(), ".yaml"))
	}
	return names
}

// Named returns a built-in scenario.
func Named(name string) (*Scenario, error) {
	raw, err := builtIn.ReadFile(path.Join("scenarios", name+".yaml"))
	if err != nil {
		return nil, fmt.Errorf("unknown scenario %q: expected one of %s", name, strings.Join(Names(), ", "))
	}
	return Parse(raw)
}

// restPerRange is how much each range adds to the placement leader's pause between plans.
const restPerRange = 150 * time.Microsecond

// Parse reads a scenario and checks it.
func Parse(raw []byte) (*Scenario, error) {
	s, err := decode(raw)
	if err != nil {
		return nil, err
	}
	return s, s.complete()
}

func decode(raw []byte) (*Scenario, error) {
	root, err := rulefile.Document(raw)
	if err == nil {
		err = normalizeRules(root)
	}
	if err == nil {
		raw, err = yamlv3.Marshal(root)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid scenario: %w", err)
	}
	s := &Scenario{}
	if err := yaml.UnmarshalStrict(raw, s); err != nil {
		return nil, fmt.Errorf("invalid scenario: %w", err)
	}
	return s, nil
}

// complete fills in the defaults, and checks the scenario.
func (s *Scenario) complete() error {
	if err := cmp.Or(s.validateDuration(), s.validateData(), s.validateWorkload()); err != nil {
		return err
	}
	if len(s.Data) > 0 {
		s.Ranges.Count = 1
	}
	least := time.Second
	if s.Duration > 0 {
		least = reportEvery // each plan has new reports
	}
	def(&s.Seed, 1)
	def(&s.PlanEvery, Duration(min(max(time.Duration(s.Ranges.Count)*restPerRange, least), 10*time.Second)))
	def(&s.CalmFor, Duration(15*time.Minute))
	def(&s.StopAfter, Duration(48*time.Hour))
	def(&s.Bandwidth, 128<<20)
	return cmp.Or(s.validate(), s.validateRules())
}

func def[T comparable](v *T, to T) {
	var zero T
	if *v == zero {
		*v = to
	}
}

func (s *Scenario) validate() error {
	full := 0
	for _, g := range s.Nodes {
		if g.Count < 1 {
			return fmt.Errorf("nodes: every group requires a count")
		}
		if err := g.check(); err != nil {
			return fmt.Errorf("nodes: %w", err)
		}
		if !g.Empty {
			full += g.Count
		}
	}
	switch {
	case full == 0 && s.live == nil:
		return fmt.Errorf("nodes: no initial nodes to place the ranges on")
	case s.Ranges.Count < 1:
		return fmt.Errorf("ranges: count is required, unless the scenario has data")
	case s.Ranges.ValueSize < 0:
		return fmt.Errorf("ranges: invalid valueSize: expected a positive size")
	case s.PlanEvery < Duration(time.Second):
		return fmt.Errorf("planEvery: must be at least 1s")
	}
	if err := s.Settings.check(); err != nil {
		return err
	}
	for i, e := range s.Events {
		if err := e.check(); err != nil {
			return fmt.Errorf("events: event %d %w", i+1, err)
		}
	}
	slices.SortStableFunc(s.Events, func(a, b Event) int { return int(max(min(a.At-b.At, 1), -1)) })
	return nil
}

func (g *NodeGroup) check() error {
	if g.CPUs < 0 || g.Capacity < 0 {
		return errors.New("invalid cpus or capacity: expected a positive number")
	}
	for _, l := range g.Labels {
		if len(l.Values) == 0 {
			return fmt.Errorf("invalid label %q: expected at least one value", l.Name)
		}
	}
	return nil
}

func (e *Event) check() error {
	switch {
	case e.parts() != 1:
		return errors.New("requires one of add, lose, decommission, drain, slow, busy, load, grow or rules")
	case e.Busy != nil && e.Busy.CPUs <= 0:
		return errors.New("requires the CPUs that the other work takes, such as busy: {nodes: 1, cpus: 1.5}")
	case e.Add != nil:
		if err := e.Add.check(); err != nil {
			return fmt.Errorf("has an %w", err)
		}
	}
	return nil
}

func (e *Event) parts() (n int) {
	for _, set := range []bool{
		e.Add != nil, e.Lose != nil, e.Decommission != nil, e.Drain != nil, e.Slow != nil, e.Busy != nil,
		e.Load != nil, e.Grow != nil, e.Rules != nil,
	} {
		if set {
			n++
		}
	}
	return n
}

// check rejects the settings that a cluster would reject.
func (s *Settings) check() error {
	if _, ok := policies[s.Leaders]; !ok {
		return fmt.Errorf("settings.leaders: invalid value %q: expected gathered, spread or auto", s.Leaders)
	}
	for _, name := range s.Paused {
		if !slices.Contains(setting.Schedulers, name) {
			return fmt.Errorf("settings.paused: unknown scheduler %q: expected one of %s", name, strings.Join(setting.Schedulers, ", "))
		}
	}
	value, err := json.Marshal(s.forBalancer())
	if err == nil {
		err = setting.Check(setting.Balance, value)
	}
	if err != nil {
		return fmt.Errorf("settings: %w", err)
	}
	return nil
}

// forBalancer returns the balancer's settings.
func (s *Settings) forBalancer() balancer.Settings {
	out := balancer.Settings{
		Replicas: s.Replicas, SplitBytes: uint64(s.SplitSize), SplitLoad: float64(s.SplitLoad), SpreadBy: s.SpreadBy,
		RepairAfter: time.Duration(s.RepairAfter), MergeAfter: time.Duration(s.MergeAfter),
		MovesPerNode: s.MovesPerNode, MovesTotal: s.MovesTotal, StepsMax: s.StepsMax, Paused: map[string]bool{},
	}
	out.LeaderPolicy, out.Automatic = policies[s.Leaders], s.Leaders == "auto"
	out.OnDemand = s.SplitSize == 0
	for _, name := range s.Paused {
		out.Paused[name] = true
	}
	return out
}
