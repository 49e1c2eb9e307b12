package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// compaction describes the retention, and the history of the user keys.
func (s *State) compaction() *pontoonpb.CompactionOverview {
	policy, isSet := setting.ReadRetention(s.Settings, s.Retention)
	c := &pontoonpb.CompactionOverview{
		PeriodMs: policy.Period.Milliseconds(), Revisions: policy.Revisions, FromFlags: !isSet,
		CompactRevision: int64(max(s.Floor, 0)), Text: "retention " + policy.String(),
	}
	if !isSet && !policy.Off() {
		c.Text += " (by flags)"
	}
	for i := range s.Cluster.Ranges {
		if r := &s.Cluster.Ranges[i]; !s.Listening && r.Desc.Span.Overlaps(ids.UserSpace) {
			c.HistoryBytes += min(r.History, r.Bytes)
			c.TotalBytes += r.Bytes
		}
	}
	if c.TotalBytes > 0 {
		c.Text += fmt.Sprintf("; %s, %d%% of the data", humanize.Bytes(c.HistoryBytes), 100*c.HistoryBytes/c.TotalBytes)
	}
	if c.CompactRevision > 0 {
		c.Text += fmt.Sprintf("; compacted at revision %d", c.CompactRevision)
	}
	return c
}

// retentionNews describes the retention for an event. The flags are left out, because those of the next leader may differ.
func retentionNews(stored map[string][]byte) string {
	if policy, isSet := setting.ReadRetention(stored, setting.RetentionPolicy{}); isSet {
		return "the retention was set to " + policy.String()
	}
	return "the retention was reset, so the flags apply"
}
