package settingcheck

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/placement/setting"
)

// TestPortableSchedules checks that packages setting and job, which cannot import each other, agree on the names of schedules.
func TestPortableSchedules(t *testing.T) {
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

func TestProblems(t *testing.T) {
	got := Problems(map[string][]byte{
		"balance":            []byte(`{"replicas":-1,"stepsMax":7}`),
		"quota/user/u":       []byte(`{"writes":-1}`),
		"rule/a":             []byte(`{"prefix":"b"}`),
		"backup/schedule//a": []byte(`{"every":0}`),
		"backup/schedule//b": []byte(`{"every":1000000000}`),
		"backup/schedule//c": nil,
	})
	want := []string{"replicas=-1", "quota/user/u", "rule/a", "backup/schedule//a"}
	if len(got) != len(want) {
		t.Fatalf("got %v, want problems with %v", got, want)
	}
	for i, p := range got {
		if !strings.Contains(p.Text, want[i]) {
			t.Errorf("got %q, want %s", p.Text, want[i])
		}
	}
}
