package servercmd

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
)

// restoreSettings returns the settings of a backup that the new cluster gets, and adds them and all others to
// the report. replicas is the value of --replicas, which takes precedence.
func (s *pastSource) restoreSettings(
	ctx context.Context, a *archive.Archive, p *archive.Point, from archive.UsersFrom, replicas int,
) (map[string][]byte, error) {
	all, saved, err := backupcmd.SettingsAt(ctx, a, p, from)
	if err != nil {
		return nil, fmt.Errorf("failed to read quotas and settings: %w (use --without-settings to skip them)", err)
	}
	if !saved {
		s.omit("%s: the release that wrote this backup did not save them", backupcmd.AllSettings)
	}
	restored, quotas, rules := map[string][]byte{}, 0, 0
	for _, name := range slices.Sorted(maps.Keys(all)) {
		one := map[string][]byte{name: all[name]}
		if _, ok, _ := quota.Parse(name, all[name]); ok && quotas < quota.Max {
			restored[name] = all[name]
			quotas++
		} else if _, err := rule.Parse(name, all[name]); err == nil && rules < rule.Max {
			restored[name] = all[name]
			rules++
		} else if value := s.balanceOf(name, all[name], replicas); value != nil {
			restored[name] = value
			s.restored = append(s.restored, "rebalancing settings "+string(value))
		} else if restoresAsIs(name, all[name]) {
			restored[name] = all[name]
			s.restored = append(s.restored, settingText(name, all[name]))
		} else if portable := setting.Portable(one); len(job.Stopped(portable)) > 0 {
			maps.Copy(restored, portable)
		} else if strings.HasPrefix(name, gate.FenceSetting) && gate.CheckSetting(name, all[name]) == nil {
			restored[name] = all[name]
			s.restored = append(s.restored, name+", which closes keys that have moved to another cluster")
		} else if name != setting.Balance && !strings.HasPrefix(name, gate.SettingPrefix) { // those follow from the keys
			s.omit("the cluster setting %q", name)
		}
	}
	if quotas > 0 {
		s.restored = append(s.restored, humanize.Count(quotas, "quota"))
	}
	if rules > 0 {
		s.restored = append(s.restored, humanize.Count(rules, "placement rule"))
	}
	return restored, nil
}

// fileSettingsLines reports the settings that a new cluster gets from a snapshot file.
func fileSettingsLines(settings map[string][]byte, o *serverOptions) []string {
	if len(settings) == 0 {
		return nil
	}
	quotas := humanize.Count(quota.Count(settings), "quota")
	rules := humanize.Count(len(rule.FromSettings(settings).All()), "placement rule")
	restored := []string{quotas, rules}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if restoresAsIs(name, settings[name]) {
			restored = append(restored, settingText(name, settings[name]))
		}
	}
	warnings := ruleWarnings(settings, max(len(o.cfg.InitialCluster), 1))
	summary := "Restored settings: " + strings.Join(restored, ", ")
	return slices.Concat([]string{summary}, warnings, scheduleWarnings(settings))
}

// restoresAsIs reports whether a setting is valid, and applies in any cluster. Settings that share a prefix are left out, because
// their number is limited.
func restoresAsIs(name string, value []byte) bool {
	record := setting.RecordOf(name)
	sharesPrefix := record.Name != name
	if sharesPrefix || record.Backup != setting.InAllCopies {
		return false
	}
	return len(value) > 0 && setting.Check(name, value) == nil
}

// settingText names a restored setting in the report.
func settingText(name string, value []byte) string {
	if policy, ok := setting.ReadRetention(map[string][]byte{name: value}, setting.RetentionPolicy{}); ok {
		return fmt.Sprintf("the retention (%v)", policy)
	}
	return fmt.Sprintf("the cluster setting %q", name)
}

// scheduleWarnings names the backup schedules that the new cluster gets as stopped ones.
func scheduleWarnings(settings map[string][]byte) (lines []string) {
	for _, t := range job.Stopped(settings) {
		lines = append(lines, fmt.Sprintf("Warning: the backup schedule for %s (%s) is stopped, because that location belongs to the "+
			"original cluster. Schedule a new one with pontoon backup schedule.", t.Location, t.Schedule.Summary()))
	}
	return lines
}

// ruleWarnings names the restored rules that a new cluster of some nodes cannot meet, or may not: an import does not
// know the labels that the nodes will start with.
func ruleWarnings(settings map[string][]byte, nodes int) (lines []string) {
	for _, r := range rule.FromSettings(settings).All() {
		if r.Replicas > nodes {
			lines = append(lines, fmt.Sprintf("Warning: the rule for %v cannot be met: it asks for %d replicas, but the new cluster "+
				"has %s. Add nodes, or change it with pontoon rule set.", r, r.Replicas, humanize.Count(nodes, "node")))
		}
		if labels := slices.Concat(r.Require, r.Forbid, r.Leaders); len(labels) > 0 {
			lines = append(lines, fmt.Sprintf("Warning: the rule for %v depends on node labels (%s), which are not restored. "+
				"Start the nodes with --node-labels, and check pontoon rule list.", r, strings.Join(labels, ",")))
		}
	}
	return lines
}

// sizeWarning returns the lines of a warning if the restored settings turn off the automatic size of ranges.
func sizeWarning(settings map[string][]byte) []string {
	return setting.ReadRebalancing(settings).FixedSizeWarning()
}

// balanceOf returns the value that the new cluster gets for the rebalancer's settings. It returns nil for any other
// setting, and if nothing is left.
func (s *pastSource) balanceOf(name string, value []byte, replicas int) []byte {
	if name != setting.Balance {
		return nil
	}
	stored := setting.ParseBalance(value)
	for _, err := range stored.Invalid {
		s.omit("%v", err)
	}
	set := stored.Valid
	for field, v := range set {
		var paused map[string]bool
		switch {
		case strings.EqualFold(field, "paused"): // a pause belongs to maintenance of the old cluster
			delete(set, field)
			if json.Unmarshal(v, &paused) == nil && slices.Contains(slices.Collect(maps.Values(paused)), true) {
				s.omit("paused schedulers: all schedulers are running")
			}
		case strings.EqualFold(field, "replicas") && replicas != 0:
			delete(set, field)
		}
	}
	if len(set) == 0 {
		return nil
	}
	if replicas != 0 {
		set["replicas"] = fmt.Append(nil, replicas)
	}
	value, _ = json.Marshal(set) // it was JSON before
	return value
}
