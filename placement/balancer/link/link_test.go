package link

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The keys of these tests are the numbers below keyCount, and each has one byte.
const keyCount = 1600

func key(n int) []byte { return ids.UserKey(fmt.Appendf(nil, "%04d", n)) }

// A workload returns the two keys of a write, in any order.
type workload func(rng *rand.Rand) (a, b int)

func pairsIn(from, to int) workload {
	return func(rng *rand.Rand) (int, int) { return from + rng.IntN(to-from), from + rng.IntN(to-from) }
}

func putsIn(from, to int) workload {
	return func(rng *rand.Rand) (int, int) {
		n := from + rng.IntN(to-from)
		return n, n
	}
}

func mix(parts ...workload) workload {
	return func(rng *rand.Rand) (int, int) { return parts[rng.IntN(len(parts))](rng) }
}

// store drives a Finder as the placement leader does.
type store struct {
	rng      *rand.Rand
	finder   *Finder
	now      time.Time
	ranges   []Range
	mergeMax uint64
	found    Findings
}

func newStore(seed uint64, boundaries ...int) *store {
	s := &store{rng: rand.New(rand.NewPCG(seed, 0)), finder: NewFinder(nil), now: time.Unix(1e9, 0), mergeMax: keyCount}
	s.cutAt(boundaries...)
	return s
}

func (s *store) cutAt(boundaries ...int) {
	s.ranges = nil
	from := 0
	for _, to := range append(boundaries, keyCount) {
		size := to - from
		r := Range{ID: ids.RangeID(from + 1), Span: ids.Span{Start: key(from), End: key(to)}, Bytes: uint64(size), LiveBytes: uint64(size)}
		for part := 1; part < 16; part++ {
			r.Cuts = append(r.Cuts, crossing.Cut{Key: key(from + size*part/16), Below: float64(part) / 16})
		}
		r.Middle = key(from + size/2)
		s.ranges = append(s.ranges, r)
		from = to
	}
}

// run reviews so many times within a period. Each review has 100 new samples, unless the rate of writes is 0.
func (s *store) run(w workload, rate float64, period time.Duration, reviews int) {
	const samples = 100
	step := period / time.Duration(reviews)
	for range reviews {
		s.now = s.now.Add(step)
		for range samples {
			a, b := w(s.rng)
			s.finder.Add(s.now, crossing.Sample{First: key(min(a, b)), Last: key(max(a, b)), Writes: uint64(rate * step.Seconds() / samples)})
		}
		s.found = s.finder.Review(s.now, s.ranges, s.mergeMax)
	}
}

// want checks the bounds of all links.
func (s *store) want(t *testing.T, when string, bounds ...int) {
	t.Helper()
	var got, want []string
	for _, l := range s.found.Links {
		got = append(got, string(ids.EtcdKey(l.Span.Start)), string(ids.EtcdKey(l.Span.End)))
	}
	for _, n := range bounds {
		want = append(want, string(ids.EtcdKey(key(n))))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%s: the links have the bounds %v, want %v", when, got, want)
	}
}

func TestFindsLinkedSpans(t *testing.T) {
	all, puts := pairsIn(0, keyCount), putsIn(0, keyCount)
	toLastRange := func(rng *rand.Rand) (int, int) { return rng.IntN(1200), 1200 + rng.IntN(400) }
	for name, c := range map[string]struct {
		boundaries []int
		mergeMax   uint64
		workload   workload
		want       []int
	}{
		"one range":                  {nil, keyCount, all, []int{0, 1600}},
		"many ranges":                {[]int{100, 400, 800, 1500}, keyCount, all, []int{0, 1600}},
		"too large for one range":    {[]int{400, 800, 1200}, 500, all, []int{0, 1600}},
		"puts":                       {[]int{800}, keyCount, puts, nil},
		"a few Txns among puts":      {nil, keyCount, mix(all, puts, puts, puts), nil},
		"two tenants in one range":   {nil, keyCount, mix(pairsIn(0, 600), pairsIn(600, 1600)), nil},
		"two tenants in two ranges":  {[]int{600}, keyCount, mix(pairsIn(0, 600), pairsIn(600, 1600)), []int{0, 600, 600, 1600}},
		"between unrelated ranges":   {[]int{200, 800, 1400}, keyCount, mix(puts, pairsIn(200, 1400), pairsIn(200, 1400)), []int{200, 1400}},
		"only a corner of the range": {nil, keyCount, pairsIn(0, 300), nil},
		"with a log that does not fit": {
			[]int{1200}, 1300, mix(toLastRange, pairsIn(0, 1200), pairsIn(0, 1200), pairsIn(0, 1200)), []int{0, 1200},
		},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(3) {
				s := newStore(seed, c.boundaries...)
				s.mergeMax = c.mergeMax
				s.run(c.workload, 100, 10*time.Second, 10)
				s.want(t, fmt.Sprint("seed ", seed), c.want...)
			}
		})
	}
}

// TestLinksDoNotComeAndGo: under a constant load, also one near a threshold, no link ends.
func TestLinksDoNotComeAndGo(t *testing.T) {
	for _, percent := range []int{25, 45, 50, 60} {
		s := newStore(uint64(percent))
		w := func(rng *rand.Rand) (int, int) {
			if rng.IntN(100) < percent {
				return pairsIn(0, keyCount)(rng)
			}
			return putsIn(0, keyCount)(rng)
		}
		linked := false
		for range 60 {
			s.run(w, 100, time.Hour, 1)
			if linked && len(s.found.Links) == 0 {
				t.Fatalf("with %d%% of Txns, the link has ended", percent)
			}
			linked = len(s.found.Links) > 0
		}
		// Of two random keys, 43% lie on both sides of the cheapest boundary.
		if percent <= 35 && linked || percent >= 60 && !linked {
			t.Errorf("with %d%% of Txns, linked is %v", percent, linked)
		}
	}
}

func TestLinkEnds(t *testing.T) {
	const day = 24 * time.Hour
	puts := putsIn(0, keyCount)
	linked := func() *store {
		s := newStore(1)
		s.run(pairsIn(0, keyCount), 1000, 2*day, 16)
		return s
	}
	restart := func(s *store) { s.finder = NewFinder(Parse(s.found.Links.Encode())) }

	s := linked()
	s.run(puts, 250_000, time.Hour, 10)
	s.want(t, "after a bulk load", 0, keyCount)
	if since := s.found.Links[0].Since; s.now.Sub(since) > time.Hour {
		t.Errorf("the span counts as linked since %v ago, although its writes are puts", s.now.Sub(since))
	}
	restart(s)
	s.run(puts, 1, 3*day, 24)
	s.want(t, "after a weekend with heartbeats, under a new leader", 0, keyCount)

	s = linked()
	s.run(puts, 1000, 2*day, 16)
	s.want(t, "two days after the Txns have ended")

	s = linked()
	s.run(puts, 0, 7*day, 14)
	s.want(t, "after an idle week", 0, keyCount)
	s.run(puts, 0, 2*day, 16)
	s.want(t, "after nine idle days")

	s = newStore(1)
	s.run(pairsIn(0, keyCount), 1000, time.Minute, 5)
	s.want(t, "during a burst of Txns", 0, keyCount)
	s.run(puts, 1000, 10*time.Minute, 20)
	s.want(t, "soon after it")

	s = linked()
	s.ranges[0].Small = true
	s.run(pairsIn(0, keyCount), 1000, time.Hour, 1)
	s.want(t, "after most keys are deleted", 0, keyCount)
	s.run(puts, 0, 2*day, 1)
	s.want(t, "after their writes have ended too")
}

func TestLinkFollowsRanges(t *testing.T) {
	w := pairsIn(0, 1200)
	s := newStore(1, 1200)
	s.run(w, 100, time.Minute, 3)
	since := s.found.Links[0].Since

	s.cutAt(600, 1200)
	s.ranges[1].Unknown = true
	s.ranges[0].Division = &cost.Division{Keys: [][]byte{key(300)}}
	s.run(w, 100, time.Minute, 3)
	s.want(t, "after a split", 0, 1200)
	if l := s.found.Links[0]; !l.Since.Equal(since) || !l.Divisible {
		t.Errorf("the link has become %+v", l)
	}

	s.cutAt(600, 1200)
	s.ranges[1].Fixed = true
	s.run(w, 0, time.Second, 1)
	s.want(t, "after an operator has kept the split", 0, 600, 600, 1200)

	s.cutAt()
	s.run(w, 0, time.Second, 1)
	s.want(t, "after an operator has merged all ranges", 0, keyCount)
}

func TestCheapestBoundary(t *testing.T) {
	for name, c := range map[string]struct {
		workload workload
		want     int
	}{
		"between two tenants":           {mix(pairsIn(0, 600), pairsIn(600, 1600)), 600},
		"the middle, if nothing is won": {mix(putsIn(0, 1600), pairsIn(0, 100)), 800},
	} {
		s := newStore(1)
		s.run(c.workload, 100, time.Minute, 10)
		if got := s.found.Cheapest[s.ranges[0].ID]; string(got.Key) != string(key(c.want)) || got.Share != 0 {
			t.Errorf("%s: got %q, which %.2f of the writes cross", name, got.Key, got.Share)
		}
	}
}

// TestLinksAreRarelyStored: a day of constant load rewrites the record about once an hour.
func TestLinksAreRarelyStored(t *testing.T) {
	s := newStore(1)
	var stored Links
	writes := 0
	for range 24 * 3 {
		s.run(pairsIn(0, keyCount), 1000, 20*time.Minute, 1)
		if s.found.Links.Supersede(stored) {
			stored = Parse(s.found.Links.Encode())
			writes++
		}
	}
	if writes < 23 || writes > 30 {
		t.Errorf("the links were stored %d times", writes)
	}
	for _, invalid := range []string{"{", `[{"writes": 1}]`, `[{"span": {"Start": "AQ==", "End": "Ag=="}}]`} {
		if got := Parse([]byte(invalid)); got != nil {
			t.Errorf("%s was read as %v", invalid, got)
		}
	}
}
