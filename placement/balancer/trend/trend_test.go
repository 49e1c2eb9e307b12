package trend

import (
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func span(start, end string) ids.Span { return ids.Span{Start: []byte(start), End: []byte(end)} }

func after(last *Trends, d time.Duration, samples ...Sample) *Trends {
	next := last.Next(max(last.At, 0) + d)
	next.ObserveRanges(last, len(samples), func(i int) Sample { return samples[i] })
	return next
}

func TestSplitInheritsHistory(t *testing.T) {
	trends := after(Resume(nil), 0, Sample{Span: span("a", "z"), Bytes: 100})
	trends = after(trends, time.Second, Sample{Span: span("a", "z"), Bytes: 400})
	trends.Ranges[0].BusyAt = time.Second
	left, right := Sample{Span: span("a", "m"), Bytes: 200}, Sample{Span: span("m", "z"), Unmeasured: true}
	trends = after(trends, time.Second, left, right)
	right.Bytes, right.Unmeasured = 200, false
	for i, r := range after(trends, time.Second, left, right).Ranges {
		if math.Abs(r.Recent()-150) > 1 || r.BusyAt != time.Second {
			t.Errorf("piece %d has %.0f recent bytes and was busy at %v, expected 150 and 1s", i, r.Recent(), r.BusyAt)
		}
	}
}

// TestRandomReports: whatever the splits, merges and samples, the figures stay within their bounds, and earlier trends,
// which other goroutines may be reading, do not change.
func TestRandomReports(t *testing.T) {
	random, last := rand.New(rand.NewPCG(1, 1)), Resume(Limits{1: {Factor: 0.5}})
	for range 2000 {
		var samples []Sample
		for start, end := 'a', 'b'; end <= 'h'; end++ {
			if end == 'h' || random.IntN(10) > 0 {
				s := Sample{Span: span(string(start), string(end)), Load: random.Float64(), Bytes: random.Float64(), Unmeasured: random.IntN(5) == 0}
				s.Live = s.Bytes * random.Float64()
				samples = append(samples, s)
				start = end
			}
		}
		ranges, limits := slices.Clone(last.Ranges), maps.Clone(last.Limits)
		next := after(last, time.Duration(random.Int64N(int64(time.Minute))), samples...)
		next.Limits[2] = Limit{Factor: random.Float64()}
		if !reflect.DeepEqual(ranges, last.Ranges) || !maps.Equal(limits, last.Limits) {
			t.Fatal("the last trends have changed")
		}
		for i, r := range next.Ranges {
			if !(r.Load >= 0 && r.Load <= r.Peak && r.Peak <= 1 && r.Recent() > -1e-9) || !samples[i].Unmeasured && r.Recent() > samples[i].Bytes-samples[i].Live {
				t.Fatalf("%+v after %+v", r, samples[i])
			}
		}
		last = next
	}
}

func TestLimitsAreStored(t *testing.T) {
	stored := Limits{1: {Factor: 0.25, CPUs: 2, NeededAt: time.Hour}, 2: {Factor: 0}, 3: {Factor: 2}}.Encode()
	if got, want := ParseLimits(stored), (Limits{1: {Factor: 0.25, CPUs: 2, NeededAt: Never}}); !maps.Equal(got, want) {
		t.Errorf("%s was read as %v", stored, got)
	}
	if got := ParseLimits([]byte("[")); len(got) > 0 || got.Encode() != nil {
		t.Errorf("invalid JSON was read as %v", got)
	}
}
