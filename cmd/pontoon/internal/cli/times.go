package cli

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // without zone files, as in the container image, Go silently ignores TZ

	"github.com/spf13/cobra"
)

// TimeLayout has an offset rather than a zone's abbreviation, which is ambiguous. ParseMoment reads it back.
const TimeLayout = "2006-01-02 15:04:05Z07:00"

// TimeText prints a point in time in the local zone.
func TimeText(t time.Time) string { return t.Local().Format(TimeLayout) }

// ParseMoment reads a point in time: a time of day (its last occurrence), a date (its beginning), both, or
// how long ago it was. Without an offset, it is in the zone of now.
func ParseMoment(text string, now time.Time) (time.Time, error) {
	trimmed, zone := strings.TrimSpace(text), now.Location()
	if d, err := parseDays(strings.TrimSuffix(trimmed, " ago")); err == nil {
		return now.Add(-d), nil
	}
	if rest, ok := strings.CutSuffix(trimmed, " UTC"); ok {
		trimmed, zone = rest, time.UTC
	}
	if t, err := time.ParseInLocation(time.DateOnly, trimmed, zone); err == nil {
		return t, nil
	}
	for _, clock := range []string{"15:04", "15:04:05"} {
		if c, err := time.Parse(clock, trimmed); err == nil {
			y, m, d := now.In(zone).Date()
			t := time.Date(y, m, d, c.Hour(), c.Minute(), c.Second(), c.Nanosecond(), zone)
			if t.After(now) {
				t = time.Date(y, m, d-1, c.Hour(), c.Minute(), c.Second(), c.Nanosecond(), zone)
			}
			return t, nil
		}
		for _, date := range []string{"2006-01-02 ", "2006-01-02T"} {
			for _, offset := range []string{"", "Z07:00", " Z07:00", "Z0700", " Z0700"} {
				if t, err := time.ParseInLocation(date+clock+offset, trimmed, zone); err == nil {
					return t, nil
				}
			}
		}
	}
	return time.Time{}, fmt.Errorf("invalid time %q: expected 21:30, 2026-12-18, 2026-12-18 21:30, 2026-12-18T21:30:00Z, "+
		"or a duration ago, such as 1h30m or 2d", text)
}

// RegisterSince adds --since to a command that lists what has happened. The time stays zero without the flag.
func RegisterSince(cmd *cobra.Command, since *time.Time) {
	cmd.Flags().Func("since", "start of the time window: a duration ago (1h30m, 2d) or a `time` (21:30, 2026-12-18 21:30)",
		func(text string) (err error) {
			*since, err = ParseMoment(text, time.Now())
			return err
		})
}

// parseDays is time.ParseDuration for durations that are not negative and may begin with days: 2d, 1d12h.
func parseDays(text string) (time.Duration, error) {
	const day = 24 * time.Hour
	var days uint64
	var err error
	rest := text
	if number, after, ok := strings.Cut(text, "d"); ok {
		days, err = strconv.ParseUint(number, 10, 16)
		if rest = after; rest == "" {
			rest = "0"
		}
	}
	d, restErr := time.ParseDuration(rest)
	if err != nil || restErr != nil || d < 0 || d > math.MaxInt64-time.Duration(days)*day {
		return 0, fmt.Errorf("invalid duration %q: expected a value such as 90s, 1h30m or 2d", text)
	}
	return time.Duration(days)*day + d, nil
}
