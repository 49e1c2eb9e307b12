package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var root, operator = setting.Caller{User: "root", Root: true}, setting.Caller{User: "oncall"}

// leader is a placement leader that checks conditions.
type leader struct {
	settings  map[string][]byte
	shortfall string
	nodes     []*pontoonpb.NodeStanding
	old       bool // it ignores conditions
	// before and after run once, around the next commit. An error of after replaces the response.
	before func()
	after  func() error
}

func newService() (*Service, *leader) {
	l := &leader{settings: map[string][]byte{}}
	return &Service{
		Placement: l, Now: time.Now,
		CheckOwner: func(context.Context, string, map[string][]byte) error { return nil },
	}, l
}

func (l *leader) SettingsUnder(...string) func(context.Context) (map[string][]byte, error) {
	return func(context.Context) (map[string][]byte, error) { return maps.Clone(l.settings), nil }
}

func (l *leader) PutSettingsIf(_ context.Context, prefixes []string, read map[string][]byte, puts []*pontoonpb.SettingRecord) (bool, error) {
	before, after := l.before, l.after
	l.before, l.after = nil, nil
	if before != nil {
		before()
	}
	if !l.old && !bytes.Equal(setting.Digest(read, prefixes), setting.Digest(l.settings, prefixes)) {
		return false, placement.ErrSettingsChanged
	}
	for _, put := range puts {
		changes, _ := rule.Expand(put.Name, put.Value)
		maps.Copy(l.settings, changes)
	}
	if after != nil {
		return false, after()
	}
	return !l.old, nil
}

func (l *leader) Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return &pontoonpb.PlanReply{Nodes: l.nodes, Shortfall: l.shortfall, Rules: &pontoonpb.RuleReport{Shortfall: l.shortfall}}, nil
}

func (l *leader) RequireFeatures(_ context.Context, features ...string) error {
	if l.old {
		return catalog.Check(features, nil)
	}
	return nil
}

func errorOf[T any](_ T, err error) error { return err }

func expect(t *testing.T, what string, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func balance(name, value string) *pontoonpb.BalanceSetRequest {
	return &pontoonpb.BalanceSetRequest{Settings: map[string]string{name: value}}
}

func TestConcurrentChangesBothHold(t *testing.T) {
	ctx := t.Context()
	s, l := newService()
	limit := func(name string) error {
		return errorOf(s.QuotaSet(ctx, root, &pontoonpb.QuotaSetRequest{Prefix: "/a/", Limits: map[string]int64{name: 7}}))
	}
	for name, tc := range map[string]struct {
		first, second func() error
		want          string
	}{
		setting.Balance: {
			func() error {
				return errorOf(s.BalanceSet(ctx, operator, &pontoonpb.BalanceSetRequest{Pause: []string{"hot"}}))
			},
			func() error { return errorOf(s.BalanceSet(ctx, root, balance("movesPerNode", "1"))) },
			`{"movesPerNode":1,"paused":{"hot":true}}`,
		},
		"quota/prefix//a/": {func() error { return limit("keys") }, func() error { return limit("reads") }, `{"keys":7,"reads":7}`},
		"backup/schedule//b": {
			func() error {
				return errorOf(s.BackupSchedule(ctx, root, &pontoonpb.BackupScheduleRequest{Location: "/b", EveryMs: new(int64(20_000))}))
			},
			func() error {
				return errorOf(s.BackupSchedule(ctx, root, &pontoonpb.BackupScheduleRequest{Location: "/b", Name: "n"}))
			},
			`"every":20000000000,.*"name":"n"`,
		},
	} {
		l.before = func() { expect(t, name, tc.first(), codes.OK) }
		expect(t, name, tc.second(), codes.OK)
		if got := l.settings[name]; !regexp.MustCompile(tc.want).Match(got) {
			t.Errorf("%s is %s, want %s", name, got, tc.want)
		}
	}
	if got := string(l.settings[setting.Paused]); !strings.Contains(got, `"hot":{"user":"oncall"`) {
		t.Errorf("the pause is noted as %s", got)
	}
}

func TestLostResponse(t *testing.T) {
	ctx, lost := t.Context(), &ids.AmbiguousError{}
	s, l := newService()
	set := &pontoonpb.RuleSetRequest{Set: []*pontoonpb.PlacementRule{{Prefix: "a", Replicas: 5}}}
	expect(t, "a new rule", errorOf(s.RuleSet(ctx, root, set)), codes.OK)

	l.after = func() error { return lost }
	resp, err := s.RuleSet(ctx, root, &pontoonpb.RuleSetRequest{Remove: []string{"a"}})
	if err != nil || !resp.Effects.Changed {
		t.Errorf("a removal that was committed: %v, %v", resp, err)
	}

	// Another operator removes the rule before this call has learned that it was set.
	l.after = func() error {
		delete(l.settings, "rule/a")
		return lost
	}
	_, err = s.RuleSet(ctx, root, set)
	if _, unknown := errors.AsType[*ids.AmbiguousError](err); !unknown || len(l.settings["rule/a"]) > 0 {
		t.Errorf("got %v and the rule %s, want an unknown outcome and no rule", err, l.settings["rule/a"])
	}
	for name, value := range map[string]string{"quota/user/u": `{"reads":1}`, "backup/schedule//b": hourly + "}"} {
		l.after = func() error { return lost }
		expect(t, name, s.SettingPut(ctx, root, &pontoonpb.SettingRecord{Name: name, Value: []byte(value)}), codes.OK)
	}
}

const hourly = `{"every":3600000000000,"full":3600000000000`

func TestWholeScheduleIsVetted(t *testing.T) {
	s, l := newService()
	put := func(value string) error {
		return s.SettingPut(t.Context(), root, &pontoonpb.SettingRecord{Name: "backup/schedule//b", Value: []byte(value)})
	}
	l.settings["backup/status//b"] = []byte(`{"last":{"encrypted":true}}`)
	expect(t, "encryption ends by omission", put(hourly+"}"), codes.InvalidArgument)
	expect(t, "encryption is turned off", put(hourly+`,"plaintext":true}`), codes.OK)
	s.CheckOwner = func(context.Context, string, map[string][]byte) error { return &archive.NotOursError{} }
	expect(t, "another cluster's location", put(hourly+`,"name":"n"}`), codes.FailedPrecondition)
	expect(t, "a removal", put(""), codes.OK)
}

// TestTwoNodesKeepTwoReplicas: a factor of three gives two nodes one replica.
func TestTwoNodesKeepTwoReplicas(t *testing.T) {
	for nodes, want := range map[int]codes.Code{2: codes.PermissionDenied, 3: codes.OK} {
		for name, values := range map[string][2]string{"balance": {`{"replicas":2}`, `{"replicas":3}`}, "replication": {"members", ""}} {
			s, l := newService()
			l.nodes = slices.Repeat([]*pontoonpb.NodeStanding{{Replicas: 1}}, nodes)
			l.settings[name] = []byte(values[0])
			err := s.SettingPut(t.Context(), operator, &pontoonpb.SettingRecord{Name: name, Value: []byte(values[1]), Force: true})
			expect(t, fmt.Sprint(name, " with nodes: ", nodes), err, want)
		}
	}
}

func TestOldLeaderIsReported(t *testing.T) {
	for _, old := range []bool{false, true} {
		s, l := newService()
		l.old = old
		resp, err := s.BalanceSet(t.Context(), root, balance("stepsMax", "5"))
		if err != nil || (len(resp.Effects.Warnings) > 0) != old {
			t.Errorf("old leader %v: %v, %v", old, resp, err)
		}
	}
}

func TestOnlyRootGivesUpRedundancy(t *testing.T) {
	for _, tc := range []struct {
		stored      map[string]string
		name, value string
		want        codes.Code
	}{
		{nil, "balance", `{"replicas":1}`, codes.PermissionDenied},
		{nil, "balance", `{"Replicas":2}`, codes.PermissionDenied},
		{nil, "balance", `{"placementReplicas":1}`, codes.PermissionDenied},
		{nil, "rule/a", `{"prefix":"a","replicas":2}`, codes.PermissionDenied},
		{nil, "rules", `{"set":[{"prefix":"","replicas":1}]}`, codes.PermissionDenied},
		{map[string]string{"balance": `{"replicas":2}`}, "balance", `{"replicas":1}`, codes.PermissionDenied},
		{map[string]string{"balance": `{"replicas":1}`, "rule/a": `{"prefix":"a","replicas":3}`}, "rule/a", ``, codes.PermissionDenied},
		{map[string]string{"balance": `{"replicas":1}`, "rule/": `{"replicas":3}`}, "rule/a", `{"prefix":"a"}`, codes.PermissionDenied},

		{map[string]string{"balance": `{"replicas":5}`}, "balance", `{"replicas":3}`, codes.OK},
		{map[string]string{"balance": `{"replicas":1}`}, "balance", `{"replicas":2}`, codes.OK},
		{map[string]string{"balance": `{"replicas":1}`}, "balance", `{"replicas":1,"paused":{"hot":true}}`, codes.OK},
		{map[string]string{"balance": `{"replicas":1}`}, "rule/a", `{"prefix":"a","replicas":1}`, codes.OK},
	} {
		for by, want := range map[setting.Caller]codes.Code{operator: tc.want, root: codes.OK} {
			s, l := newService()
			for name, value := range tc.stored {
				l.settings[name] = []byte(value)
			}
			err := s.SettingPut(t.Context(), by, &pontoonpb.SettingRecord{Name: tc.name, Value: []byte(tc.value), Force: true})
			expect(t, fmt.Sprintf("%s puts %s=%s over %v", by.User, tc.name, tc.value, tc.stored), err, want)
		}
	}
	s, _ := newService()
	preview := balance("replicas", "1")
	preview.Preview = true
	expect(t, "a preview", errorOf(s.BalanceSet(t.Context(), operator, preview)), codes.PermissionDenied)
}

func TestReplicasMustFit(t *testing.T) {
	for name, value := range map[string]string{"balance": `{"replicas":5}`, "replication": "members", "rule/": `{"replicas":5}`} {
		s, l := newService()
		l.shortfall = "not enough disk space"
		put := &pontoonpb.SettingRecord{Name: name, Value: []byte(value)}
		expect(t, name, s.SettingPut(t.Context(), root, put), codes.FailedPrecondition)
		if len(l.settings) > 0 {
			t.Errorf("a refusal has stored %q", l.settings)
		}
		put.Force = true
		expect(t, name+" with force", s.SettingPut(t.Context(), root, put), codes.OK)
		expect(t, "another field", errorOf(s.BalanceSet(t.Context(), root, balance("stepsMax", "5"))), codes.OK)
	}
}

func TestInvalidRequests(t *testing.T) {
	ctx := t.Context()
	s, l := newService()
	for want, err := range map[string]error{
		"unknown rebalancing setting": errorOf(s.BalanceSet(ctx, root, balance("replica", "3"))),
		"out of range":                errorOf(s.BalanceSet(ctx, root, balance("replicas", "99"))),
		"either paused or resumed":    errorOf(s.BalanceSet(ctx, root, &pontoonpb.BalanceSetRequest{Pause: []string{"hot"}, Resume: []string{"hot"}})),
		"two rules":                   errorOf(s.RuleSet(ctx, root, &pontoonpb.RuleSetRequest{Set: []*pontoonpb.PlacementRule{{}, {}}})),
		"invalid limit key=1":         errorOf(s.QuotaSet(ctx, root, &pontoonpb.QuotaSetRequest{User: "u", Limits: map[string]int64{"key": 1}})),
		"one of a key prefix":         errorOf(s.QuotaSet(ctx, root, &pontoonpb.QuotaSetRequest{Remove: true})),
		"absolute path":               errorOf(s.BackupStart(ctx, root, &pontoonpb.BackupStartRequest{Location: "relative"})),
		"292 years":                   errorOf(s.BackupSchedule(ctx, root, &pontoonpb.BackupScheduleRequest{Location: "/b", KeepMs: new(int64(1 << 62))})),
		"held TTLs":                   errorOf(s.AdoptionRelease(ctx, root, &pontoonpb.AdoptionReleaseRequest{Leases: []*pontoonpb.HeldLease{{Id: 1, HeldTtl: 60}}})),
	} {
		if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an invalid argument with %q", err, want)
		}
	}
	if len(l.settings) > 0 {
		t.Errorf("they have stored %q", l.settings)
	}
}

// TestTenantQuotasNameTheirTenant: the catalog rejects them once the tenant is deleted, so that a successor inherits nothing.
func TestTenantQuotasNameTheirTenant(t *testing.T) {
	s, l := newService()
	blue := &pontoonpb.TenantStatus{Tenant: &pontoonpb.AuthTenant{Prefix: []byte("/blue/"), Created: 7}, Users: []string{"blue"}}
	s.TenantList = func(context.Context, *pontoonpb.TenantListRequest) (*pontoonpb.TenantListResponse, error) {
		return &pontoonpb.TenantListResponse{Tenants: []*pontoonpb.TenantStatus{blue}}, nil
	}
	s.Placement = withoutTenants{l}
	_, err := s.QuotaSet(t.Context(), root, &pontoonpb.QuotaSetRequest{Tenant: "blue", Limits: map[string]int64{"keys": 1, "leases": 1}})
	if !errors.Is(err, tenancy.ErrGone) {
		t.Errorf("got %v, want %v", err, tenancy.ErrGone)
	}
}

// withoutTenants is a leader whose tenants have all been deleted.
type withoutTenants struct{ *leader }

func (withoutTenants) PutSettingsIf(_ context.Context, _ []string, _ map[string][]byte, puts []*pontoonpb.SettingRecord) (bool, error) {
	if slices.ContainsFunc(puts, func(put *pontoonpb.SettingRecord) bool { return put.Tenant == nil }) {
		return true, nil
	}
	return false, tenancy.ErrGone
}

// TestTableKnowsOtherPackages checks the names that package setting repeats, because it cannot import their packages.
func TestTableKnowsOtherPackages(t *testing.T) {
	for _, name := range []string{archive.SecretSetting, overview.EventsSetting, overview.RecoveriesSetting} {
		if r := setting.RecordOf(name); r.Read != setting.Nobody || r.Backup >= setting.InBackups {
			t.Errorf("%s is readable or saved: %+v", name, r)
		}
	}
	for _, name := range []string{overview.CorruptPrefix + "3", tenancy.DeletionSetting, job.RequestSetting("/a", &job.Request{}).Name} {
		if r := setting.RecordOf(name); r.Backup >= setting.InBackups {
			t.Errorf("%s is saved: %+v", name, r)
		}
	}
	if name := job.RequestSetting("", &job.Request{}).Name; name != setting.BackupRequestPrefix {
		t.Errorf("requests begin with %s", name)
	}
	active, removed := job.ScheduleSetting("/a", &job.Schedule{Every: time.Hour}), job.ScheduleSetting("/b", nil)
	settings := map[string][]byte{active.Name: active.Value, removed.Name: removed.Value}
	for restores := 1; restores <= 2; restores++ {
		settings = setting.Portable(settings)
		stopped := job.Stopped(settings)
		if len(stopped) != 1 || stopped[0].Location != "/a" || len(job.Targets(settings)) > 0 {
			t.Fatalf("after %d restores, the settings are %q", restores, settings)
		}
	}
}
