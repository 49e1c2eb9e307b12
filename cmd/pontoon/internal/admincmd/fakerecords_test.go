package admincmd

import (
	"context"
	"maps"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/records"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The fake cluster serves the typed changes of settings with the real service, on its own settings and plans.

func (f *fakeCluster) records() *records.Service {
	return &records.Service{Placement: f, Now: func() time.Time { return time.Unix(1e9, 0) }}
}

func (f *fakeCluster) BalanceSet(ctx context.Context, r *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error) {
	return f.records().BalanceSet(ctx, setting.Caller{Root: true}, r)
}

func (f *fakeCluster) RuleSet(ctx context.Context, r *pontoonpb.RuleSetRequest) (*pontoonpb.RuleSetResponse, error) {
	return f.records().RuleSet(ctx, setting.Caller{Root: true}, r)
}

func (f *fakeCluster) QuotaSet(ctx context.Context, r *pontoonpb.QuotaSetRequest) (*pontoonpb.QuotaSetResponse, error) {
	return f.records().QuotaSet(ctx, setting.Caller{Root: true}, r)
}

func (f *fakeCluster) RetentionSet(ctx context.Context, r *pontoonpb.RetentionSetRequest) (*pontoonpb.RetentionSetResponse, error) {
	return f.records().RetentionSet(ctx, setting.Caller{Root: true}, r)
}

func (f *fakeCluster) RequireFeatures(context.Context, ...string) error { return nil }

func (f *fakeCluster) SettingsUnder(...string) func(context.Context) (map[string][]byte, error) {
	return func(context.Context) (map[string][]byte, error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		return maps.Clone(f.settings), nil
	}
}

func (f *fakeCluster) PutSettingsIf(_ context.Context, _ []string, _ map[string][]byte, puts []*pontoonpb.SettingRecord) (bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, put := range puts {
		changes, _ := rule.Expand(put.Name, put.Value)
		maps.Copy(f.settings, changes)
	}
	return true, nil
}
