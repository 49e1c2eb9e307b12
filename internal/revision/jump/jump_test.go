package jump

import (
	"testing"
	"time"
)

func TestPast(t *testing.T) {
	newYear := func(year int) time.Time { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC) }
	const line = 1096 * 86_400 * 100_000 // on 2027-01-01
	for _, tc := range []struct {
		name string
		last int64
		now  time.Time
		want int64
	}{
		{"a new cluster", 5, newYear(2027), line},
		{"a cluster that was recovered a second ago", line + 5, newYear(2027).Add(time.Second), line + 100_000},
		{"a source on the line", line, newYear(2027), line + Restore},
		{"a source above the line", line + Adoption, newYear(2027), line + Adoption + Restore},
		{"a clock before the line", 5, newYear(1970), 5 + Restore},
		{"a clock that would give 15 digits", 5, newYear(2056), 5 + Restore},
	} {
		if got := Past(tc.last, tc.now); got != tc.want {
			t.Errorf("%s continues at %d, want %d", tc.name, got, tc.want)
		}
	}
}

func TestMeansPast(t *testing.T) {
	for bump, want := range map[uint64]bool{0: false, 1e9 - 1: false, 1e9: true, 1e12: true, 1e12 + 1: false} {
		if got := MeansPast(bump); got != want {
			t.Errorf("MeansPast(%d) = %v, want %v", bump, got, want)
		}
	}
}

// TestLeastGap: the gap must end before a recovery's revision, and must include the writes that preceded the recovery.
func TestLeastGap(t *testing.T) {
	first := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, between := range []time.Duration{time.Minute, time.Hour, 1000 * time.Hour, 100_000 * time.Hour} {
		for _, from := range []int64{5, 5 + Restore, Past(5, first)} {
			written := int64(between.Seconds()) * 1000
			recovered := Past(from+written, first.Add(between))
			if gap := LeastGap(from, recovered+written); gap < written || from+gap >= recovered {
				t.Errorf("from %d, with %d writes and a recovery to %d: the gap is %d", from, written, recovered, gap)
			}
		}
	}
}
