package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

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

func newSettingTable(r *setting.Rebalancing) *settingTable {
	out := &settingTable{Paused: r.Paused()}
	for _, f := range setting.Fields {
		out.Settings = append(out.Settings, settingView{Name: f.Name, Value: r.Text(f), Default: r.Default(f), Meaning: f.Help})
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
	paused := cmp.Or(strings.Join(t.Paused, ", "), "none")
	_, err := fmt.Fprintf(w, "Paused schedulers: %s\n", paused)
	return err
}
