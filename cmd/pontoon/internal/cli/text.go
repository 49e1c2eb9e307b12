package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// BalanceSetting is the name under which the cluster keeps the settings of the balance.
const BalanceSetting = "balance"

// JobText describes what a job does.
func (a *Conn) JobText(j *pontoonpb.JobRecord) string {
	return fmt.Sprintf("%s range %d from %s to %s", j.Kind, j.RangeId, a.NodeName(j.From), a.NodeName(j.To))
}

// LimitsText lists the limits of a quota.
func LimitsText(l *quota.Limits) string {
	var parts []string
	add := func(limit int64, text string) {
		if limit > 0 {
			parts = append(parts, text)
		}
	}
	add(l.Bytes, SizeText(uint64(l.Bytes)))
	add(l.Keys, fmt.Sprintf("%d keys", l.Keys))
	add(l.Writes, fmt.Sprintf("%d writes per second", l.Writes))
	add(l.Watchers, fmt.Sprintf("%d watchers", l.Watchers))
	return strings.Join(parts, ", ")
}

// EndText prints the end of a span. "max" means the end of the space.
func EndText(d *pontoonpb.Descriptor) string {
	if start, end := d.GetStart(), d.GetEnd(); len(start) > 0 && len(end) > 0 && start[0] == end[0] {
		return ids.KeyString(end)
	}
	return "max"
}

// SizeText prints a size in a suitable unit.
func SizeText(n uint64) string {
	const unit = 1024
	if n < unit {
		return fmt.Sprintf("%d B", n)
	}
	f, i := float64(n)/unit, 0
	for f >= unit && i < 4 {
		f /= unit
		i++
	}
	return fmt.Sprintf("%.1f %ciB", f, "KMGTP"[i])
}

// RateText prints a number per second. Small numbers have one decimal place.
func RateText(perSecond float64) string {
	if perSecond > 0 && perSecond < 0.05 {
		return "<0.1"
	}
	if perSecond > 0 && perSecond < 10 {
		return fmt.Sprintf("%.1f", perSecond)
	}
	return fmt.Sprintf("%.0f", perSecond)
}

// CountText prints a number with its noun. The plural of the noun must end in s.
func CountText[T int | uint32](n T, one string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %ss", n, one)
}

// DurationText prints a duration in a suitable unit.
func DurationText(d time.Duration) string {
	switch {
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", int(d.Minutes()))
	}
	return fmt.Sprintf("%dh", int(d.Hours()))
}

// OrNone returns a placeholder for an empty text.
func OrNone(s string) string {
	if s == "" {
		return "-"
	}
	return s
}
