package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// JobText describes what a job does.
func (a *Conn) JobText(j *pontoonpb.JobRecord) string {
	switch {
	case j.Other != 0:
		return fmt.Sprintf("%s range %d with range %d", j.Kind, j.RangeId, j.Other)
	case len(j.End) == 0:
		return fmt.Sprintf("%s range %d from %s to %s", j.Kind, j.RangeId, a.NodeName(j.From), a.NodeName(j.To))
	case j.To != 0:
		return fmt.Sprintf("%s %s on %s", j.Kind, keynames.Between(j.Start, j.End), a.NodeName(j.To))
	}
	return j.Kind + " " + keynames.Between(j.Start, j.End)
}

// LimitsText lists the limits of a quota.
func LimitsText(l *quota.Limits) string {
	var parts []string
	add := func(limit int64, text string) {
		if limit > 0 {
			parts = append(parts, text)
		}
	}
	add(l.Bytes, humanize.Bytes(uint64(l.Bytes)))
	add(l.Keys, fmt.Sprintf("%d keys", l.Keys))
	add(l.Writes, fmt.Sprintf("%d writes per second", l.Writes))
	add(l.Reads, fmt.Sprintf("%d reads per second", l.Reads))
	add(l.Watchers, fmt.Sprintf("%d watchers", l.Watchers))
	add(l.Connections, fmt.Sprintf("%d connections", l.Connections))
	add(l.Leases, humanize.Count(int(l.Leases), "lease"))
	return strings.Join(parts, ", ")
}

// EndText prints the end of a span. "max" means the end of the space.
func EndText(d *pontoonpb.Descriptor) string {
	if start, end := d.GetStart(), d.GetEnd(); len(start) > 0 && len(end) > 0 && start[0] == end[0] {
		return ids.KeyString(end)
	}
	return "max"
}

// OrNone returns a placeholder for an empty text.
func OrNone(s string) string { return cmp.Or(s, "-") }
