package txn

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

const letters = "abcdefgh"

// rangePerLetter gives the keys that start with each of letters a range of their own.
func rangePerLetter(w *world) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bounds = [][]byte{ids.UserSpace.Start}
	for _, c := range []byte(letters[1:]) {
		w.bounds = append(w.bounds, ids.UserKey([]byte{c}))
	}
	for _, n := range w.nodes {
		n.bounds = w.bounds
	}
}

// putInRanges runs clients that put a key into each range that choose names by its letter. The values are these letters.
func putInRanges(t *testing.T, w *world, clients, each int, choose func(client int) string) (latencies []time.Duration) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			for range each {
				ranges, begun := choose(c), time.Now()
				var keys []string
				for _, r := range ranges {
					keys = append(keys, fmt.Sprintf("%c%s%d", r, ranges, w.roll(4*clients)))
				}
				if _, err := execute(t.Context(), w, 1, putKeys(ranges, keys...)); err != nil {
					t.Error(err)
				}
				mu.Lock()
				latencies = append(latencies, time.Since(begun))
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(latencies)
	return latencies
}

// onCommit calls f for each write of each Commit of putInRanges, with the letters of the anchor and of the member.
func onCommit(w *world, f func(anchor rune, member string)) {
	w.intercept = func(_ context.Context, key []byte, req, _ proto.Message) (bool, error) {
		commit, _ := req.(*pontoonpb.CommitRequest)
		for _, effects := range commit.GetEffects() {
			for _, write := range effects.Writes {
				f(rune(ids.EtcdKey(key)[0]), string(write.Value))
			}
		}
		return false, nil
	}
}

// Whatever the placement, each member has a range with the anchor's voters. A range with a learner equals no other.
func TestAnchorFailsWithEachMember(t *testing.T) {
	var foreign atomic.Int64
	for seed := *seedFlag; seed < *seedFlag+5; seed++ {
		rng := rand.New(rand.NewPCG(seed, 0))
		layouts := [][]ids.ReplicaDesc{{{Node: 1}, {Node: 2}, {Node: 3}}, {{Node: 1}, {Node: 2}, {Node: 4}}, {{Node: 1}}, {{Node: 1}, {Node: 2, Learner: true}}}
		const moving = 3
		var layoutOf [len(letters)]int
		for i := range layoutOf {
			layoutOf[i] = rng.IntN(len(layouts))
		}
		loaded(t, 5*time.Millisecond, func(t *testing.T, w *world) {
			rangePerLetter(w)
			w.replicas = func(i int) []ids.ReplicaDesc { return layouts[layoutOf[i]] }
			onCommit(w, func(anchor rune, member string) {
				if strings.ContainsRune(member, anchor) {
					return
				}
				foreign.Add(1)
				if l := layoutOf[anchor-'a']; l == moving || !strings.ContainsFunc(member, func(r rune) bool { return layoutOf[r-'a'] == l }) {
					t.Errorf("seed %d: range %c decides a transaction on %s; the layouts are %v", seed, anchor, member, layoutOf)
				}
			})
			putInRanges(t, w, 40, 3, func(int) string {
				i := w.roll(len(letters))
				return string([]byte{letters[i], letters[(i+1+w.roll(len(letters)-1))%len(letters)]})
			})
		})
	}
	if foreign.Load() == 0 {
		t.Error("transactions on ranges with the same voters never shared an anchor")
	}
}

// The coordinator learns only from the Prepares of a batch that its ranges no longer have the same voters.
func TestAnchorMovesBeforeCommit(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		rangePerLetter(w)
		w.nodes[1].svc.batcherFor([]*ids.Descriptor{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4}}) // links a to d
		var moved atomic.Bool
		w.replicas = func(i int) []ids.ReplicaDesc {
			if moved.Load() && i < 2 {
				return []ids.ReplicaDesc{{Node: 2}}
			}
			return []ids.ReplicaDesc{{Node: 1}}
		}
		at(1, PointPreparedAll, func() { moved.Store(true) })(&w.nodes[1].svc.cfg)
		onCommit(w, func(anchor rune, member string) {
			if !strings.ContainsRune(member, anchor) {
				t.Errorf("range %c decides a transaction on %s", anchor, member)
			}
		})
		together(w, func() { putInRanges(t, w, 2, 1, func(c int) string { return []string{"ab", "cd"}[c] }) })
	})
}

// Applications on disjoint ranges share no batch, even on the same nodes, once no recent transaction links them.
func TestCohortsComeApart(t *testing.T) {
	longtest.Skip(t)
	loaded(t, 400*time.Millisecond, func(t *testing.T, w *world) {
		rangePerLetter(w)
		linked := time.Now()
		var early, late atomic.Int64
		onCommit(w, func(anchor rune, member string) {
			switch {
			case strings.ContainsRune(member, anchor):
			case time.Since(linked) < 3*linkPeriod:
				early.Add(1)
			default:
				late.Add(1)
			}
		})
		putInRanges(t, w, 1, 1, func(int) string { return "bc" })
		for time.Since(linked) < 4*linkPeriod {
			putInRanges(t, w, 16, 1, func(c int) string { return []string{"ab", "cd"}[c%2] })
		}
		if early.Load() == 0 || late.Load() > 0 {
			t.Errorf("the other application decided %d writes while they were linked, and %d later", early.Load(), late.Load())
		}
	})
}

// A busy, distant range does not slow down transactions that avoid it, even if they share their other ranges.
func TestSlowRangeDelaysOnlyItsUsers(t *testing.T) {
	longtest.Skip(t)
	const distance = 80 * time.Millisecond
	for _, c := range []struct{ before, theirs string }{{"gh", "gh"}, {"ah", "gh"}, {"ah", "ah"}} {
		loaded(t, time.Millisecond, func(t *testing.T, w *world) {
			rangePerLetter(w)
			w.intercept = func(_ context.Context, key []byte, _, _ proto.Message) (bool, error) {
				if string(ids.EtcdKey(key)) >= "g" {
					time.Sleep(distance)
				}
				return false, nil
			}
			putInRanges(t, w, 1, lateStreak, func(int) string { return c.before })
			var wg sync.WaitGroup
			wg.Go(func() { putInRanges(t, w, 130, 6, func(int) string { return c.theirs }) })
			time.Sleep(2 * (lateStreak + 1) * distance) // a flight takes two steps
			if took := putInRanges(t, w, 4, 20, func(int) string { return "ab" }); took[len(took)-1] > distance/4 {
				t.Errorf("beside transactions on %+v, one on ab took %v", c, took[len(took)-1])
			}
			wg.Wait()
		})
	}
}

// Transactions that share a hot key stay batched if only some of them need a slow range.
func TestHotKeyOnBothTracks(t *testing.T) {
	const clients = 300
	steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.slowTo = map[string]time.Duration{"1:z": 80 * time.Millisecond}
		var wg sync.WaitGroup
		for c := range clients {
			time.Sleep(3 * time.Millisecond) // so that the tracks alternate in the queue
			wg.Go(func() {
				if _, err := execute(t.Context(), w, 1, putKeys("v", "hot", []string{"q", "z"}[c%2])); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n > clients/5 {
		t.Errorf("%d Commits for %d transactions", n, clients)
	}
}
