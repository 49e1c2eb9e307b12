package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// game is an election in a correct store, with all answers that its clients got. A revision happens at a
// thousand times its number, and every client knows it at once.
type game struct {
	Contest
	events []Event
	leases map[int64]*Lease
	heard  []Answer
}

// play has five clients that campaign again and again. A client that wins proclaims something. It then
// resigns, or sends nothing until its lease expires. An observer sees everything.
func play(rng *rand.Rand) *game {
	g := &game{Prefix: "seat/", leases: map[int64]*Lease{}}
	rev, lease := int64(1), int64(100)
	var queue []*Hold
	now := map[string]KV{}
	put := func(key, value string) KV {
		rev++
		kv := KV{Key: key, Value: value, Mod: rev, Create: rev, Version: 1, Lease: lease}
		if old, ok := now[key]; ok {
			kv.Create, kv.Version, kv.Lease = old.Create, old.Version+1, old.Lease
		}
		now[key] = kv
		g.events = append(g.events, Event{KV: kv})
		return kv
	}
	seen := []Leader{}
	for len(g.Holds) < 20 {
		for len(queue) < 2+rng.IntN(4) {
			lease++
			key := fmt.Sprintf("seat/%x", lease)
			kv := put(key, "standing")
			g.leases[lease] = &Lease{Promised: 1e9}
			queue = append(queue, &Hold{Client: rng.IntN(5), Key: key, Create: kv.Create, Asked: 1000*rev - 500})
		}
		h := queue[0]
		queue = queue[1:]
		rev++ // another client reads, or writes elsewhere
		h.Told, h.At = 1000*rev, []int64{rev}
		seen = append(seen, Leader{now[h.Key], rev})
		for i := range 1 + rng.IntN(3) {
			kv := put(h.Key, fmt.Sprint(i))
			h.At = append(h.At, rev)
			seen = append(seen, Leader{kv, rev})
		}
		if l := g.leases[now[h.Key].Lease]; rng.IntN(4) == 0 {
			l.Promised = 1000*rev + 100
			l.Gone = 1000*rev + 1000
		} else {
			h.LetGo = 1000*rev + 200
		}
		rev++
		g.events = append(g.events, Event{Key: h.Key, Mod: rev, Deleted: true})
		g.Holds = append(g.Holds, *h)
		if rng.IntN(5) == 0 {
			g.cut(&seen)
		}
	}
	g.cut(&seen)
	for r := range rev + 1 {
		g.heard = append(g.heard, Answer{Revision: r, At: 1000 * r})
	}
	return g
}

// cut ends a call of Observe.
func (g *game) cut(seen *[]Leader) {
	if len(g.Observers) == 0 {
		g.Observers = []Observer{{Client: 9}}
	}
	g.Observers[0].Calls = append(g.Observers[0].Calls, *seen)
	*seen = nil
}

func (g *game) judge() []Violation {
	return append(CheckContest(&g.Contest, NewTimeline(g.events), g.leases, g.heard), CheckLeases(g.leases)...)
}

// TestPlantedContestViolations: the checks find nothing in a correct history, and each rule finds the answer
// that breaks it.
func TestPlantedContestViolations(t *testing.T) {
	leaseOf := func(g *game, h *Hold) *Lease {
		for _, e := range g.events {
			if e.Mod == h.Create {
				return g.leases[e.Lease]
			}
		}
		return nil
	}
	// observed returns the first call of Observe that saw two leaders, and the index at which the second
	// begins.
	observed := func(g *game) (*[]Leader, int) {
		for i := range g.Observers[0].Calls {
			call := &g.Observers[0].Calls[i]
			for j := range *call {
				if (*call)[j].Create != (*call)[0].Create {
					return call, j
				}
			}
		}
		t.Fatal("no call saw two leaders")
		return nil, 0
	}
	for _, tc := range []struct {
		name, rule string
		plant      func(g *game)
	}{
		{"nothing", "", func(*game) {}},
		{"a holder before its time", "held", func(g *game) { g.Holds[7].At[0] = g.Holds[6].At[0] + 1 }},
		{"a holder after its time", "held", func(g *game) { h := &g.Holds[7]; h.At = append(h.At, g.Holds[8].At[0]) }},
		{"a key that was not made", "held", func(g *game) { g.Holds[7].Create++ }},
		{"two swap their turns", "queue", func(g *game) { a, b := &g.Holds[7], &g.Holds[8]; a.At, b.At = b.At, a.At }},
		{"a key from before it was asked for", "queue", func(g *game) { h := &g.Holds[7]; h.Asked = 1000*h.Create + 1 }},
		{"a holder that did not let go", "kept", func(g *game) {
			h := &g.Holds[7]
			h.LetGo, leaseOf(g, h).Promised = 0, 1e9
		}},
		{"a key that goes as it is let go", "", func(g *game) { h := &g.Holds[7]; h.LetGo = 1000 * g.end(h) }},
		{"a key that goes before it is let go", "kept", func(g *game) {
			h := &g.Holds[7]
			h.LetGo, leaseOf(g, h).Promised = 1000*g.end(h)+1, 1e9
		}},
		{"a key that goes while it waits", "kept", func(g *game) {
			h := &g.Holds[7]
			h.Told, h.At, h.LetGo, leaseOf(g, h).Promised = 0, nil, 1000*g.end(h)+1, 1e9
		}},
		{"a key that outlives its lease", "", func(g *game) { h := &g.Holds[7]; leaseOf(g, h).LetGo = h.Told }},
		{"two at once", "alone", func(g *game) { g.Holds[8].Told = g.Holds[7].Told + 1 }},
		{"an answer that comes late", "", func(g *game) {
			h := &g.Holds[7]
			h.Told, leaseOf(g, h).Promised = g.Holds[8].Told+1, g.Holds[7].Told
		}},
		{"a lease that ends early", "kept", func(g *game) { leaseOf(g, &g.Holds[7]).Gone = 1000 }},
		{"a leader comes twice", "observed", func(g *game) {
			call, i := observed(g)
			*call = slices.Insert(*call, i, (*call)[i-1])
		}},
		{"a leader comes again", "observed", func(g *game) {
			call, i := observed(g)
			again := (*call)[0]
			again.Revision = (*call)[i].Revision
			*call = slices.Insert(*call, i+1, again)
		}},
		{"a leader is not seen at all", "", func(g *game) {
			call, i := observed(g)
			*call = (*call)[i:]
		}},
		{"a value is left out", "observed", func(g *game) {
			call, i := observed(g)
			*call = slices.Delete(*call, i-1, i)
		}},
		{"another's value", "observed", func(g *game) { call, i := observed(g); (*call)[i].Value += "!" }},
		{"one who is not yet a leader", "observed", func(g *game) {
			call, i := observed(g)
			(*call)[i].Revision = (*call)[i-1].Revision
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for seed := range uint64(20) {
				g := play(rand.New(rand.NewPCG(seed, 1)))
				tc.plant(g)
				found := g.judge()
				switch {
				case tc.rule == "" && len(found) > 0:
					t.Fatalf("seed %d: %v", seed, found)
				case tc.rule != "" && !slices.ContainsFunc(found, func(v Violation) bool { return v.Rule == tc.rule }):
					t.Fatalf("seed %d: found %v, not a violation of %s", seed, found, tc.rule)
				}
			}
		})
	}
}

// end returns the revision at which a client's key was deleted.
func (g *game) end(h *Hold) int64 {
	for _, e := range g.events {
		if e.Deleted && e.Key == h.Key && e.Mod > h.Create {
			return e.Mod
		}
	}
	return 0
}
