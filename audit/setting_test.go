package audit

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestSettingValues(t *testing.T) {
	for _, tc := range []struct{ name, value, want string }{
		{"quota/prefix//a/", `{"keys":9,"bytes":100}`, "setting quota/prefix//a/ value.bytes 100 value.keys 9"},
		{"quota/user/alice", "", "setting quota/user/alice value (removed)"},
		{"balance", `{"Replicas":5,"SpreadBy":["zone"],"a\"b":1}`, "setting balance value.Replicas 5 value.SpreadBy [zone]"},
		{"leaders", "spread", "setting leaders value spread"},
		{"custom", "hunter2", "setting custom value (7 bytes)"},
		{
			"backup/schedule/s3://id:hunter2@b/p?key=hunter2",
			`{"every":60000000000,"recipients":["AGE-SECRET-KEY-1HUNTER2"],"token":"hunter2"}`,
			"setting backup/schedule/s3://b/p value.every 1m0s value.recipients (hidden) value.token (hidden)",
		},
	} {
		var s subject
		s.describe(&pontoonpb.SettingRecord{Name: tc.name, Value: []byte(tc.value)}, nil)
		if got := strings.Join(s.facts, " "); got != tc.want {
			t.Errorf("%s=%s: got %q, want %q", tc.name, tc.value, got, tc.want)
		}
	}
}

func TestCheckMethod(t *testing.T) {
	valid := []string{"", "put", "KV/Put", "Snapshot", "MemberJoin", LeaseExpired}
	for method := range messages(t) {
		if !strings.HasPrefix(method, "/v3lockpb.") { // messages files the methods of elections there, too
			valid = append(valid, method)
		}
	}
	for _, name := range valid {
		if err := CheckMethod(name); err != nil {
			t.Errorf("%q is rejected", name)
		}
	}
	for _, name := range []string{"Delete", "Auth/Put"} {
		if err := CheckMethod(name); err == nil || !strings.Contains(err.Error(), "KV: Compact DeleteRange") {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestTypedChangesAreDescribed(t *testing.T) {
	for want, req := range map[string]any{
		"force true pause [hot,merge] settings.replicas 5": &pontoonpb.BalanceSetRequest{
			Settings: map[string]string{"replicas": "5"}, Pause: []string{"hot", "merge"}, Force: true,
		},
		"keepMs 0 location s3://b/p": &pontoonpb.BackupScheduleRequest{Location: "s3://id:hunter2@b/p?key=hunter2", KeepMs: new(int64(0))},
	} {
		var s subject
		s.describe(req, nil)
		if got := strings.Join(s.facts, " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
