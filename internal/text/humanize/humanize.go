// Package humanize formats sizes, counts, rates and durations for operators.
package humanize

import (
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// Bytes formats a size in binary units. It keeps one decimal place, which go-humanize drops from 10 on: a disk
// of 10.4 GiB is not one of 10 GiB.
func Bytes(n uint64) string {
	if n < humanize.KiByte {
		return humanize.IBytes(n)
	}
	f, i := float64(n)/1024, 0
	for f >= 1024 && i < 4 {
		f /= 1024
		i++
	}
	return fmt.Sprintf("%.1f %ciB", f, "KMGTP"[i])
}

// Number formats an integer with thousands separators.
func Number(n int) string { return humanize.Comma(int64(n)) }

// Count formats a number with its noun: 1 key, 1200 keys. It has no separators, because scripts read the
// results of commands.
func Count[T int | uint32](n T, singular string) string {
	return fmt.Sprintf("%d %s", n, english.PluralWord(int(n), singular, ""))
}

// GroupedCount is Count with thousands separators.
func GroupedCount(n int, singular string) string {
	return Number(n) + " " + english.PluralWord(n, singular, "")
}

// Rate formats a number per second for a table. Small rates have one decimal place.
func Rate(perSecond float64) string {
	switch {
	case perSecond > 0 && perSecond < 0.05:
		return "<0.1"
	case perSecond > 0 && perSecond < 9.95:
		return fmt.Sprintf("%.1f", perSecond)
	}
	return fmt.Sprintf("%.0f", perSecond)
}

// PerSecond is Rate for a sentence: 1,200/s.
func PerSecond(perSecond float64) string {
	if perSecond < 9.95 {
		return Rate(perSecond) + "/s"
	}
	return Number(int(perSecond+0.5)) + "/s"
}

// Duration formats a duration as precisely as it matters, rounded down: 20ms, 42s, 3m20s, 15m, 5h, 3d.
func Duration(d time.Duration) string {
	switch {
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < 10*time.Minute && d%time.Minute >= time.Second:
		return d.Truncate(time.Second).String()
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	}
	return fmt.Sprintf("%dd", d/(24*time.Hour))
}

// Latency formats the duration of a request: 0.4ms, 12ms, 1.5s.
func Latency(d time.Duration) string {
	switch ms := d.Seconds() * 1000; {
	case ms < 0.95:
		return fmt.Sprintf("%.1fms", ms)
	case ms < 999.5:
		return fmt.Sprintf("%.0fms", ms)
	case d < 10*time.Second:
		return fmt.Sprintf("%.1fs", d.Seconds())
	}
	return Duration(d)
}

// FirstOf lists up to limit names, and counts the others.
func FirstOf(names []string, limit int) string {
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}
