package crossing

import (
	"math"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSamplesAreFewAndUnbiased: whatever the rate, and although a client cycles through its requests, the samples add up
// to the writes of each kind.
func TestSamplesAreFewAndUnbiased(t *testing.T) {
	wide, single := ids.UserSpan([]byte("a"), []byte("z")), ids.UserSpan([]byte("k"), nil)
	for _, cycle := range []int{2, 3, 4, 8} {
		var s Sampler
		for _, perPeriod := range []int{10, 5000, 100} {
			const periods = 60
			var all, crossing float64
			added := 0
			for range periods {
				for i := range perPeriod {
					ticket, due := s.Count()
					if !due {
						continue
					}
					added++
					if i%cycle == 0 {
						s.Add(ticket, wide)
					} else {
						s.Add(ticket, single)
					}
				}
				samples := s.Take()
				if len(samples) > SamplesMax {
					t.Fatalf("%d writes gave %d samples", perPeriod, len(samples))
				}
				for _, sample := range samples {
					all += float64(sample.Writes)
					if string(sample.First) != string(sample.Last) {
						crossing += float64(sample.Writes)
					}
				}
			}
			want := math.Ceil(float64(perPeriod)/float64(cycle)) / float64(perPeriod)
			if math.Abs(all/float64(periods*perPeriod)-1) > 0.1 || math.Abs(crossing/all-want) > 0.05 {
				t.Errorf("cycle %d: %d writes count as %.0f, of which %.2f cross, want %.2f", cycle, periods*perPeriod, all, crossing/all, want)
			}
			if added > 2*periods*SamplesMax {
				t.Errorf("cycle %d: %d of %d writes took the lock", cycle, added, periods*perPeriod)
			}
		}
	}
}

func TestSampleKeys(t *testing.T) {
	long := strings.Repeat("k", 2*keyMax)
	for _, c := range []struct{ key, end, first, last string }{
		{"a", "", "a", "a"},
		{"a", "b\x00", "a", "b"},
		{"a/", "a0", "a/", "a/\xff"}, // a prefix does not cross the boundary at its end
		{"a\xff\xff", "b", "a\xff\xff", "a\xff\xff"},
		{"a", "\x00", "a", "\xff"},
		{long + "a", long + "z", long[:keyMax-1], long[:keyMax-1]},
	} {
		var s Sampler
		ticket, _ := s.Count()
		s.Add(ticket, ids.UserSpan([]byte(c.key), []byte(c.end)))
		got := s.Take()[0]
		if string(ids.EtcdKey(got.First)) != c.first || string(ids.EtcdKey(got.Last)) != c.last {
			t.Errorf("[%q, %q): got %q to %q", c.key, c.end, got.First, got.Last)
		}
	}
}
