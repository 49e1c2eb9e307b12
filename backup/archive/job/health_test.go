package job

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

func TestBackupOverview(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	done := func(ago time.Duration) Status {
		return Status{Last: Result{Time: now.Add(-ago), Revision: 7}}
	}
	got := Overview([]*Target{
		{Location: "/late", Schedule: &Schedule{Every: time.Minute}, Status: done(time.Hour)},
		{Location: "/late/", Status: done(time.Second)}, // an alias
		{Location: "/new", Schedule: &Schedule{Every: time.Hour, Since: now}, Status: Status{Error: "denied"}},
		{Location: "/old", Status: done(time.Hour)},
		{Location: "/once", Status: done(time.Minute)},
	}, now)
	want := &pontoonpb.BackupOverview{Locations: []*pontoonpb.BackupLocation{
		{Location: "/late", EverySeconds: 60, LastUnixMs: now.Add(-time.Hour).UnixMilli(), LastRevision: 7, Overdue: true},
		{Location: "/new", EverySeconds: 3600, Error: "denied"},
		{Location: "/once", LastUnixMs: now.Add(-time.Minute).UnixMilli(), LastRevision: 7},
	}}
	if !proto.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

func TestLostBackupsAreAProblem(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	for accepted, want := range map[bool]int{false: 1, true: 0} {
		target := &Target{
			Location: "s3://backups", Schedule: &Schedule{Every: time.Hour, Since: now.Add(-time.Hour)},
			Status: Status{Last: Result{Time: now}, Lost: Loss{Noticed: now.Add(-time.Minute), Accepted: accepted}},
		}
		if got := Problems([]*Target{target}, now); len(got) != want {
			t.Errorf("accepted %v: the problems are %v", accepted, got)
		}
	}
}
