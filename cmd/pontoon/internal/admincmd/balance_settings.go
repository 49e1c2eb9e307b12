package admincmd

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// settingsOfBalance are the settings that differ from their defaults, in the form in which the cluster keeps
// them. This is the JSON of placement's balancer.Settings, where durations are nanoseconds. Settings that
// this version does not know stay unchanged.
type settingsOfBalance map[string]json.RawMessage

// settingKind is the form in which an operator writes a setting.
type settingKind uint8

const (
	aCount    settingKind = iota + 1
	aSize                 // 64MiB
	aShare                // 0.1
	aRate                 // per second
	aDuration             // 5m
	aList                 // zone,rack
	aPolicy               // gathered, spread or auto
	aLabel                // NAME=VALUE, or a zone
)

// balanceSettingInfo describes a setting: its default, its limits in its own unit, and its meaning.
type balanceSettingInfo struct {
	name     string
	kind     settingKind
	standard string
	min, max float64
	meaning  string
}

var balanceSettings = []balanceSettingInfo{
	{"replicas", aCount, "3", 1, 9, "replication factor, capped at the node count; auto: one replica per member, up to 5"},
	{"placementReplicas", aCount, "5", 1, 9, "replication factor of the placement group, capped at the node count"},
	{"splitBytes", aSize, "256 MiB", 1 << 20, 1 << 40, "size at which a range is split"},
	{"mergeBytes", aSize, "splitBytes / 4", 1, 1 << 40, "maximum combined size of two adjacent ranges to merge; at most " +
		"half of splitBytes"},
	{"splitLoad", aRate, "10000", 10, 1e9, "requests per second at which a range is split"},
	{"mergeAfter", aDuration, "1h", 1e9, 1e18, "minimum time after a split before a range can be merged"},
	{"repairAfter", aDuration, "5m", 1e9, 1e18, "how long a node can be unreachable before its replicas are replaced"},
	{"moveAgainAfter", aDuration, "5m", 1e9, 1e18, "minimum time after a change before a range moves for size or load"},
	{"tolerance", aShare, "0.04", 0.001, 10, "allowed imbalance in replica count, as a fraction of the mean"},
	{"hotTolerance", aShare, "0.3", 0.001, 10, "allowed imbalance in write load, as a fraction of the mean"},
	{"leaderTolerance", aShare, "0.1", 0.001, 10, "allowed imbalance in leader count, as a fraction of the mean"},
	{"spreadBy", aList, "region,zone,rack,host", 0, 0, "node labels to spread replicas across, widest failure domain first"},
	{"leaderPolicy", aPolicy, autoPolicy, 0, 0, "leader placement: gathered (colocated on one node), spread, or auto (spread under load)"},
	{"preferredZone", aLabel, "none", 0, 0, "zone, or label NAME=VALUE, of the nodes that host the sequencer and the leaders"},
	{"movesPerNode", aCount, "4", 1, 1000, "maximum concurrent replica moves into a node, and out of a node"},
	{"movesTotal", aCount, "no bound", 1, 1e6, "maximum concurrent replica moves in the cluster"},
	{"stepsMax", aCount, "1000", 1, 1e6, "maximum number of steps that a scheduler plans at once"},
	{"freeMin", aShare, "0.1", 0.001, 0.9, "fraction of disk to keep free; a node with less gets no new replicas, and soon sheds some"},
}

func balanceSettingNamed(name string) (*balanceSettingInfo, error) {
	i := slices.IndexFunc(balanceSettings, func(s balanceSettingInfo) bool { return strings.EqualFold(s.name, name) })
	if i < 0 {
		return nil, &cli.UsageError{Err: fmt.Errorf("unknown rebalancing setting %q; run pontoon balance settings to list them", name)}
	}
	return &balanceSettings[i], nil
}

// raw returns a setting's JSON. It ignores case in names, as Go's decoder does.
func (s settingsOfBalance) raw(name string) json.RawMessage {
	for key, value := range s {
		if strings.EqualFold(key, name) {
			return value
		}
	}
	return nil
}

// set sets a value. If the value is nil, it removes the setting.
func (s settingsOfBalance) set(name string, value any) {
	for key := range s {
		if strings.EqualFold(key, name) {
			delete(s, key)
		}
	}
	if value != nil {
		s[name], _ = json.Marshal(value) // numbers and texts always have a JSON form
	}
}

// change sets a value from an operator's text. An empty text restores the default.
func (s settingsOfBalance) change(info *balanceSettingInfo, text string) error {
	if text == "" {
		s.set(info.name, nil)
		return nil
	}
	value, size, err := info.parse(text)
	if err != nil {
		return err
	}
	if size != 0 && (size < info.min || size > info.max) {
		return fmt.Errorf("%s is out of range: expected %s to %s", text, info.number(info.min), info.number(info.max))
	}
	s.set(info.name, value)
	return nil
}

// parse returns a value in the form in which it is kept. It also returns it as a number to compare with the
// limits, or 0 if there are no limits.
func (info *balanceSettingInfo) parse(text string) (value any, size float64, err error) {
	switch info.kind {
	case aList:
		return strings.Split(text, ","), 0, nil
	case aLabel:
		if name, value, named := strings.Cut(text, "="); named && (name == "" || value == "") {
			return nil, 0, fmt.Errorf("invalid label %q: expected a zone or NAME=VALUE", text)
		}
		if text == info.standard {
			return nil, 0, nil
		}
		return text, 0, nil
	case aPolicy:
		if i := slices.Index(leaderPolicies, text); i >= 0 {
			return i, 0, nil
		}
		if text == autoPolicy {
			return json.RawMessage("null"), 0, nil
		}
		all := strings.Join(append(leaderPolicies, autoPolicy), ", ")
		return nil, 0, fmt.Errorf("invalid value %q: expected one of %s", text, all)
	case aDuration:
		d, err := time.ParseDuration(text)
		if err != nil || d <= 0 {
			return nil, 0, fmt.Errorf("invalid duration %q: expected a value such as 90s or 1h30m", text)
		}
		return int64(d), float64(d), nil
	case aSize:
		n, err := cli.ParseSize(text)
		return n, float64(n), err
	case aCount:
		n, err := strconv.Atoi(text)
		if err != nil || n <= 0 {
			return nil, 0, fmt.Errorf("invalid value %q: expected a positive number", text)
		}
		return n, float64(n), nil
	}
	f, err := strconv.ParseFloat(text, 64)
	if err != nil || !(f > 0) {
		return nil, 0, fmt.Errorf("invalid value %q: expected a positive number", text)
	}
	return f, f, nil
}

// leaderPolicies are the values of the balancer's LeaderPolicy, in their order. autoPolicy is kept as null,
// which earlier releases take for no value.
var leaderPolicies = []string{"gathered", "spread"}

const autoPolicy = "auto"

// number prints a number in the setting's unit.
func (info *balanceSettingInfo) number(f float64) string {
	switch info.kind {
	case aSize:
		return humanize.Bytes(uint64(f))
	case aDuration:
		return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(time.Duration(f).String())
	}
	return strconv.FormatFloat(f, 'f', -1, 64)
}

// text prints the value of a setting, which may be its default.
func (s settingsOfBalance) text(info *balanceSettingInfo) string {
	raw := s.raw(info.name)
	var f float64
	var list []string
	var label string
	switch {
	case info.kind == aLabel && json.Unmarshal(raw, &label) == nil && label != "":
		return label
	case info.kind == aList && json.Unmarshal(raw, &list) == nil && list != nil:
		return strings.Join(list, ",")
	case info.kind == aPolicy:
		if json.Unmarshal(raw, &f) != nil || string(raw) == "null" || int(f) >= len(leaderPolicies) {
			return info.standard
		}
		return leaderPolicies[int(f)]
	case json.Unmarshal(raw, &f) != nil || f == 0:
		return info.standard
	}
	return info.number(f)
}

// paused returns the schedulers that are paused.
func (s settingsOfBalance) paused() map[string]bool {
	is := map[string]bool{}
	_ = json.Unmarshal(s.raw("paused"), &is) // the setting may be absent
	return is
}

func (s settingsOfBalance) setPaused(names []string) {
	if len(names) == 0 {
		s.set("paused", nil)
		return
	}
	is := map[string]bool{}
	for _, name := range names {
		is[name] = true
	}
	s.set("paused", is)
}

// settingView is a setting as it is printed.
type settingView struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Default string `json:"default,omitempty"`
	Meaning string `json:"meaning,omitempty"`
}

// settingTable is the output of balance settings.
type settingTable struct {
	Settings []settingView `json:"settings"`
	Paused   []string      `json:"paused"` // schedulers
}

func (r replication) table() *settingTable {
	is := r.set.paused()
	out := &settingTable{Paused: slices.DeleteFunc(schedulerNames(), func(name string) bool { return !is[name] })}
	for i := range balanceSettings {
		info := r.withDefault(&balanceSettings[i])
		out.Settings = append(out.Settings, settingView{info.name, r.set.text(info), info.standard, info.meaning})
	}
	return out
}

func (t *settingTable) Print(w io.Writer, wide bool) error {
	tab := term.NewTable(w, wide, []string{"SETTING", "VALUE", "DEFAULT", "DESCRIPTION"})
	for _, s := range t.Settings {
		value := s.Value
		if value == s.Default {
			value = "-"
		}
		tab.Row(s.Name, value, s.Default, s.Meaning)
	}
	if err := tab.End(); err != nil {
		return err
	}
	text := "none"
	if len(t.Paused) > 0 {
		text = strings.Join(t.Paused, ", ")
	}
	_, err := fmt.Fprintf(w, "\nPaused schedulers: %s\n", text)
	return err
}
