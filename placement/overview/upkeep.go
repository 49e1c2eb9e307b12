package overview

import (
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Status advises once a cluster has gone for this long without a compaction, or without a backup.
const (
	compactionWithin = 24 * time.Hour
	backupWithin     = 7 * 24 * time.Hour
)

// CompleteBackups adds the last snapshot to the backups of an overview, and puts both in words.
func CompleteBackups(b *pontoonpb.BackupOverview, stored map[string][]byte, now time.Time) {
	ago := func(unixMs int64) string {
		return humanize.Duration(max(now.Sub(time.UnixMilli(unixMs)), time.Second)) + " ago"
	}
	var parts []string
	if l := lastBackup(b); l != nil {
		parts = append(parts, fmt.Sprintf("%s, of revision %d, to %s", ago(l.LastUnixMs), l.LastRevision, l.Location))
	}
	if at, err := time.Parse(time.RFC3339, string(stored[setting.LastSnapshot])); err == nil {
		b.LastSnapshotUnixMs = at.UnixMilli()
		parts = append(parts, "snapshot "+ago(b.LastSnapshotUnixMs))
	}
	if b.Text = strings.Join(parts, "; "); b.Text == "" {
		b.Text = "none"
	}
}

// lastBackup returns the location of the newest successful backup, or nil.
func lastBackup(b *pontoonpb.BackupOverview) (last *pontoonpb.BackupLocation) {
	for _, l := range b.Locations {
		if l.LastUnixMs > last.GetLastUnixMs() {
			last = l
		}
	}
	return last
}

// Upkeep is what the responding node knows of the cluster's past. A node that knows less gives its advice later.
type Upkeep struct {
	Now         time.Time
	Uncompacted time.Duration                // since the last compaction, or else since the node's start
	RevisionAt  func(time.Time) ids.Revision // 0: unknown
}

// Advice says if nobody compacts a cluster, and if nobody backs it up. o must have its backups.
func (u Upkeep) Advice(o *pontoonpb.OverviewResponse) (out []*pontoonpb.Problem) {
	c := o.Compaction
	if c == nil { // the placement leader runs the previous release
		return nil
	}
	automatic := c.PeriodMs > 0 || c.Revisions > 0
	if !automatic && 2*c.HistoryBytes > c.TotalBytes && u.Uncompacted >= compactionWithin {
		out = append(out, problem.HistoryGrows.New("history takes most of the space, and nobody has compacted for a day"))
	}
	since := u.Now.Add(-backupWithin)
	lastMs := max(lastBackup(o.Backups).GetLastUnixMs(), o.Backups.LastSnapshotUnixMs)
	hasData := c.TotalBytes > c.HistoryBytes && u.RevisionAt(since) > 1
	if hasData && lastMs < since.UnixMilli() {
		out = append(out, problem.NoBackup.New("the cluster has recorded no backup or snapshot for a week"))
	}
	return out
}
