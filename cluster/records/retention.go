package records

import (
	"context"
	"encoding/json"
	"time"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var retentionScope = scope{read: []string{setting.Retention}, unchanged: []string{setting.Retention}}

// RetentionSet implements the admin call.
func (s *Service) RetentionSet(ctx context.Context, _ setting.Caller, r *pontoonpb.RetentionSetRequest) (*pontoonpb.RetentionSetResponse, error) {
	policy := setting.RetentionPolicy{Period: time.Duration(r.PeriodMs) * time.Millisecond, Revisions: r.Revisions}
	choices := 0
	for _, chosen := range []bool{r.PeriodMs != 0, r.Revisions != 0, r.Off, r.UseFlags} {
		if chosen {
			choices++
		}
	}
	if choices > 1 {
		return nil, invalid("invalid retention: a duration, a number of revisions, off and default exclude each other; give only one")
	}
	overflows := policy.Period.Milliseconds() != r.PeriodMs
	if choices == 0 || overflows || !policy.Valid() {
		return nil, invalid("invalid retention: expected one of a duration from 1s to 292 years, a positive number of revisions, off and default")
	}
	// The commit needs the feature too, but a preview must fail where the change would.
	if err := s.Placement.RequireFeatures(ctx, catalog.FeatureRetention); err != nil {
		return nil, err
	}
	value, _ := json.Marshal(policy) // it has only numbers
	if r.UseFlags {
		value = nil
	}
	effects, err := s.change(ctx, retentionScope, r.Preview, func(d *draft) error {
		if err := d.put(setting.Retention, value); err != nil {
			return err
		}
		before, after := retentionName(d.before), retentionName(d.after)
		if len(d.puts) == 0 {
			d.say("The retention is %s already.", after)
			return nil
		}
		d.say("Retention: %s -> %s", before, after)
		if r.Off {
			d.say("The history grows until a client compacts it.")
		} else {
			d.say("History that is older than the new retention may be compacted at once. Reads, watches and pontoon keys undo cannot reach it afterwards.")
		}
		return nil
	})
	return &pontoonpb.RetentionSetResponse{Effects: effects}, err
}

func retentionName(stored map[string][]byte) string {
	if policy, isSet := setting.ReadRetention(stored, setting.RetentionPolicy{}); isSet {
		return policy.String()
	}
	return "default"
}
