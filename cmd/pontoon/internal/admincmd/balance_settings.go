package admincmd

import (
	"cmp"
	"context"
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
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// settingsOfBalance are the settings that differ from their defaults, in the form in which the cluster keeps
// them. This is the JSON of placement's balancer.Settings, where durations are nanoseconds. Settings that
// this version does not know stay unchanged.
type settingsOfBalance map[string]json.RawMessage

func balanceSettingNamed(name string) (*setting.Field, error) {
	if f := setting.Named(name); f != nil {
		return f, nil
	}
	return nil, &cli.UsageError{Err: fmt.Errorf("unknown rebalancing setting %q; run pontoon balance settings to list them", name)}
}

// set sets a value. If the value is nil, it removes the setting.
func (s settingsOfBalance) set(name string, value any) {
	delete(s, name)
	if value != nil {
		s[name], _ = json.Marshal(value) // numbers and texts always have a JSON form
	}
}

// change sets a value from an operator's text. An empty text restores the default, and so does the text that
// describes it.
func (s settingsOfBalance) change(info *setting.Field, text string) error {
	value, size, err := parseSetting(info, text)
	automatic := info == setting.SplitBytes && text == "auto" || info == setting.MergeBytes && text == "splitBytes / 4" // as 0.6.0 prints it
	if text == "" || err != nil && text == info.DefaultText || automatic {
		s.set(info.Name, nil)
		return nil
	}
	if err != nil {
		return err
	}
	if !info.InRange(size) {
		return fmt.Errorf("%s is out of range: expected %s", text, info.Limits())
	}
	s.set(info.Name, value)
	return nil
}

// parseSetting returns a value in the form in which it is kept. It also returns it as a number to compare with the
// limits, or 0 if there are no limits.
func parseSetting(info *setting.Field, text string) (value any, size float64, err error) {
	switch info.Kind {
	case setting.List:
		return strings.Split(text, ","), 0, nil
	case setting.Label:
		if !setting.ValidLabel(text) {
			return nil, 0, fmt.Errorf("invalid label %q: expected a zone or NAME=VALUE", text)
		}
		if text == info.FormatDefault() {
			return nil, 0, nil
		}
		return text, 0, nil
	case setting.Policy:
		if i := slices.Index(setting.Policies, text); i >= 0 {
			return i, 0, nil
		}
		if text == setting.AutoPolicy {
			return json.RawMessage("null"), 0, nil
		}
		all := strings.Join(setting.Policies, ", ") + ", " + setting.AutoPolicy
		return nil, 0, fmt.Errorf("invalid value %q: expected one of %s", text, all)
	case setting.Duration:
		d, err := time.ParseDuration(text)
		if err != nil || d <= 0 {
			return nil, 0, fmt.Errorf("invalid duration %q: expected a value such as 90s or 1h30m", text)
		}
		return int64(d), float64(d), nil
	case setting.Size:
		n, err := cli.ParseSize(text)
		return n, float64(n), err
	case setting.Count:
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

// text prints the value of a setting, which may be its default.
func (s settingsOfBalance) text(info *setting.Field) string {
	raw := s[info.Name]
	var f float64
	var list []string
	var label string
	switch {
	case info.Kind == setting.Label && json.Unmarshal(raw, &label) == nil && label != "":
		return label
	case info.Kind == setting.List && json.Unmarshal(raw, &list) == nil && list != nil:
		return strings.Join(list, ",")
	case info.Kind == setting.Policy:
		if json.Unmarshal(raw, &f) != nil || string(raw) == "null" {
			return info.FormatDefault()
		}
		return setting.Policies[int(f)]
	case json.Unmarshal(raw, &f) != nil || f == 0:
		return info.FormatDefault()
	}
	rounded := info.Format(f)
	if size, _ := cli.ParseSize(rounded); info.Kind == setting.Size && float64(size) != f {
		return fmt.Sprintf("%.0f B", f) // saved output must set the same size again
	}
	return rounded
}

// warnOfMergeCap prints the effective mergeBytes, if it is lower than the configured one.
func (s settingsOfBalance) warnOfMergeCap(w io.Writer) {
	size := func(f *setting.Field) (n float64) {
		_ = json.Unmarshal(s[f.Name], &n) // fails only if the setting is absent
		return cmp.Or(n, f.Default)
	}
	if limit := size(setting.SplitBytes) / 2; size(setting.MergeBytes) > limit {
		fmt.Fprintf(w, "Warning: mergeBytes is capped at half of splitBytes, so its effective value will be %s.\n",
			setting.MergeBytes.Format(limit))
	}
}

// warnOfFixedSize says so if a setting turns off the automatic size of ranges. Either size alone does that.
func (s settingsOfBalance) warnOfFixedSize(w io.Writer) {
	if warning := cli.FixedSizeWarning(s); warning != "" {
		fmt.Fprintln(w, warning)
		fmt.Fprintln(term.Unbroken(w), cli.FixedSizeRemedy)
	}
}

// paused returns the schedulers that are paused.
func (s settingsOfBalance) paused() map[string]bool {
	var is map[string]bool
	if json.Unmarshal(s[setting.Paused], &is) != nil || is == nil { // absent, or null
		return map[string]bool{}
	}
	return is
}

func (s settingsOfBalance) setPaused(names []string) {
	if len(names) == 0 {
		s.set(setting.Paused, nil)
		return
	}
	is := map[string]bool{}
	for _, name := range names {
		is[name] = true
	}
	s.set(setting.Paused, is)
}

// settingView is a setting as it is printed.
type settingView struct {
	Name string `json:"name"`
	// Value is what an operator has set, or the default. Setting it again changes nothing.
	Value   string `json:"value"`
	Default string `json:"default,omitempty"`
	Meaning string `json:"meaning,omitempty"`
	// Effective is the size that applies while none is set. Automatic says that the cluster has chosen it, and Reason
	// what decides it.
	Effective string `json:"effective,omitempty"`
	Automatic bool   `json:"automatic,omitempty"`
	Reason    string `json:"reason,omitempty"`
}

// settingTable is the output of balance settings.
type settingTable struct {
	Settings []settingView `json:"settings"`
	Paused   []string      `json:"paused"` // schedulers
}

func (r replication) table() *settingTable {
	is := r.set.paused()
	out := &settingTable{Paused: slices.DeleteFunc(schedulerNames(), func(name string) bool { return !is[name] })}
	for _, f := range setting.Fields {
		info := r.withDefault(f)
		out.Settings = append(out.Settings, settingView{
			Name: info.Name, Value: r.set.text(info), Default: info.FormatDefault(), Meaning: info.Help,
		})
	}
	return out
}

// addRangeLimit adds the effective values of the range sizes that are not set. The settings can be read without a
// placement leader, so it does not wait long for one.
func (t *settingTable) addRangeLimit(ctx context.Context, a *cli.Conn) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if p, err := a.Plan(ctx, &pontoonpb.PlanQuery{RangeLimit: true}); err == nil && p.RangeLimit != nil {
		t.setRangeLimit(p.GetRangeLimit())
	}
}

func (t *settingTable) setRangeLimit(limit *pontoonpb.RangeLimit) {
	format := func(bytes uint64) string { return strings.Replace(humanize.Bytes(bytes), ".0 ", " ", 1) }
	for i := range t.Settings {
		switch s := &t.Settings[i]; {
		case s.Value != s.Default:
		case s.Name == setting.SplitBytes.Name:
			s.Effective = format(limit.GetBytes())
			s.Automatic, s.Reason = limit.GetAutomatic(), limit.GetWhy()
		case s.Name == setting.MergeBytes.Name && limit.GetAutomatic():
			s.Effective = format(limit.GetMergeBytes())
			s.Automatic = true
		}
	}
}

func (t *settingTable) Print(w io.Writer, wide bool) error {
	tab := term.NewTable(w, wide, []string{"SETTING", "VALUE", "DEFAULT", "DESCRIPTION"})
	for _, s := range t.Settings {
		value := s.Value
		if value == s.Default && !s.Automatic {
			value = "-"
		}
		tab.Row(s.Name, value, s.Default, s.Meaning)
	}
	if err := tab.End(); err != nil {
		return err
	}
	fmt.Fprintln(w)
	for _, s := range t.Settings {
		if s.Reason != "" {
			fmt.Fprintf(w, "Range size: up to %s (%s)\n", s.Effective, s.Reason)
		}
	}
	text := "none"
	if len(t.Paused) > 0 {
		text = strings.Join(t.Paused, ", ")
	}
	_, err := fmt.Fprintf(w, "Paused schedulers: %s\n", text)
	return err
}
