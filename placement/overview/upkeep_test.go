package overview

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestUpkeepAdvice changes one thing at a time in a neglected cluster.
func TestUpkeepAdvice(t *testing.T) {
	now := time.Unix(1e9, 0)
	daysAgo := func(n time.Duration) int64 { return now.Add(-n * 24 * time.Hour).UnixMilli() }
	history, backup := problem.HistoryGrows.Name, problem.NoBackup.Name
	type overview = pontoonpb.OverviewResponse
	for name, tc := range map[string]struct {
		change func(*overview, *Upkeep)
		want   []string
	}{
		"nothing":           {func(*overview, *Upkeep) {}, []string{history, backup}},
		"a period":          {func(o *overview, _ *Upkeep) { o.Compaction.PeriodMs = 1000 }, []string{backup}},
		"revisions":         {func(o *overview, _ *Upkeep) { o.Compaction.Revisions = 1 }, []string{backup}},
		"little history":    {func(o *overview, _ *Upkeep) { o.Compaction.HistoryBytes = 50 }, []string{backup}},
		"a client compacts": {func(_ *overview, u *Upkeep) { u.Uncompacted = 23 * time.Hour }, []string{backup}},
		"no keys":           {func(o *overview, _ *Upkeep) { o.Compaction.HistoryBytes = 100 }, []string{history}},
		"a backup":          {func(o *overview, _ *Upkeep) { o.Backups.Locations[1].LastUnixMs = daysAgo(6) }, []string{history}},
		"a snapshot":        {func(o *overview, _ *Upkeep) { o.Backups.LastSnapshotUnixMs = daysAgo(6) }, []string{history}},
		"new data":          {func(_ *overview, u *Upkeep) { u.RevisionAt = func(time.Time) ids.Revision { return 1 } }, []string{history}},
		"an older leader":   {func(o *overview, _ *Upkeep) { o.Compaction = nil }, nil},
	} {
		o := &overview{
			Verdict:    allWell,
			Compaction: &pontoonpb.CompactionOverview{HistoryBytes: 51, TotalBytes: 100},
			Backups:    &pontoonpb.BackupOverview{Locations: []*pontoonpb.BackupLocation{{LastUnixMs: daysAgo(8)}, {}}},
		}
		u := Upkeep{Now: now, Uncompacted: 24 * time.Hour, RevisionAt: func(time.Time) ids.Revision { return 2 }}
		tc.change(o, &u)
		Add(o, u.Advice(o)...)
		var got []string
		for _, p := range o.Advice {
			got = append(got, p.Kind)
		}
		if !slices.Equal(got, tc.want) || o.Verdict != allWell {
			t.Errorf("%s: got %q and %q, want %q", name, got, o.Verdict, tc.want)
		}
	}
}

func TestBackupText(t *testing.T) {
	now := time.Date(2027, 1, 10, 0, 0, 0, 0, time.UTC)
	b := &pontoonpb.BackupOverview{Locations: []*pontoonpb.BackupLocation{{Location: "/failing"}}}
	if CompleteBackups(b, nil, now); b.Text != "none" {
		t.Errorf("without a successful backup: %q", b.Text)
	}
	b.Locations = append(b.Locations, &pontoonpb.BackupLocation{Location: "/b", LastUnixMs: now.Add(-15 * time.Minute).UnixMilli(), LastRevision: 7})
	CompleteBackups(b, map[string][]byte{setting.LastSnapshot: []byte("2027-01-07T00:00:00Z")}, now)
	if want := "15m ago, of revision 7, to /b; snapshot 3d ago"; b.Text != want {
		t.Errorf("got %q, want %q", b.Text, want)
	}
}
