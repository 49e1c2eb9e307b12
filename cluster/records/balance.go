package records

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// BalanceSet implements the admin call.
func (s *Service) BalanceSet(ctx context.Context, by setting.Caller, r *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error) {
	texts := map[*setting.Field]string{}
	for name, text := range r.Settings {
		f := setting.Named(name)
		if f == nil {
			return nil, invalid("unknown rebalancing setting %.40q; run pontoon balance settings to list them", name)
		}
		if _, twice := texts[f]; twice {
			return nil, invalid("invalid request: expected one value for %s", f.Name)
		}
		texts[f] = text
	}
	var set *setting.Rebalancing
	effects, err := s.change(ctx, placementScope, r.Preview, func(d *draft) error {
		set = setting.ReadRebalancing(d.before)
		old := set.Value()
		for _, err := range set.Ignored {
			d.say("A stored value will be removed: %v.", err)
		}
		if err := cmp.Or(changeFields(d, set, texts), changePauses(d, set, r)); err != nil {
			return setting.Invalid(err)
		}
		if set.Follows { // first, so that the factor does not drop in between
			if err := d.put(setting.Replication, []byte(setting.FollowMembers)); err != nil {
				return err
			}
		}
		if len(set.Ignored) > 0 || !bytes.Equal(old, set.Value()) {
			if err := d.put(setting.Balance, set.Value()); err != nil {
				return err
			}
		}
		return s.judgePlacement(ctx, d, by, r.Force, r.Preview)
	})
	if err != nil {
		return nil, err
	}
	resp := &pontoonpb.BalanceSetResponse{Effects: effects, Settings: map[string]string{}, Paused: set.Paused()}
	for _, f := range setting.Fields {
		resp.Settings[f.Name] = set.Text(f)
	}
	return resp, nil
}

func changeFields(d *draft, set *setting.Rebalancing, texts map[*setting.Field]string) error {
	changesSize := false
	for _, f := range setting.Fields {
		text, named := texts[f]
		if !named {
			continue
		}
		before := set.Text(f)
		if err := set.Change(f, text); err != nil {
			return err
		}
		d.say("%s will be set to %s (currently %s).", f.Name, set.Text(f), before)
		changesSize = changesSize || f == setting.SplitBytes || f == setting.MergeBytes
	}
	if !changesSize {
		return nil
	}
	if limit := cmp.Or(set.Number(setting.SplitBytes), setting.SplitBytes.Default) / 2; set.Number(setting.MergeBytes) > limit {
		d.say("Warning: mergeBytes is capped at half of splitBytes, so its effective value will be %s.", setting.MergeBytes.Format(limit))
	}
	d.effects.Lines = append(d.effects.Lines, set.FixedSizeWarning()...)
	return nil
}

func changePauses(d *draft, set *setting.Rebalancing, r *pontoonpb.BalanceSetRequest) error {
	if len(r.Pause)+len(r.Resume) == 0 {
		return nil
	}
	if slices.ContainsFunc(r.Pause, func(name string) bool { return slices.Contains(r.Resume, name) }) {
		return errors.New("invalid request: expected a scheduler to be either paused or resumed")
	}
	if err := cmp.Or(set.Pause(r.Pause, true), set.Pause(r.Resume, false)); err != nil {
		return err
	}
	d.say("Paused schedulers after this change: %s.", cmp.Or(strings.Join(set.Paused(), ", "), "none"))
	if slices.Contains(set.Paused(), "repair") {
		d.say("While repair is paused, lost replicas are not replaced.")
	}
	return nil
}

// notePauses records who has paused the schedulers that the draft pauses, for status.
func notePauses(d *draft, by setting.PausedBy) error {
	was, now := map[string]setting.PausedBy{}, map[string]setting.PausedBy{}
	_ = json.Unmarshal(d.before[setting.Paused], &was) // what cannot be read is unknown
	for _, name := range setting.ReadRebalancing(d.after).Paused() {
		now[name] = cmp.Or(was[name], by)
	}
	if maps.Equal(was, now) {
		return nil
	}
	value, _ := json.Marshal(now) // texts and numbers always have a JSON form
	return d.put(setting.Paused, value)
}
