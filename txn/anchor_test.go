package txn

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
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

// expectOwnAnchors fails the test if a range decides a transaction that has no key there.
func expectOwnAnchors(t *testing.T, w *world) {
	onCommit(w, func(anchor rune, member string) {
		if !strings.ContainsRune(member, anchor) {
			t.Errorf("range %c decides a transaction on %s", anchor, member)
		}
	})
}

// declineBatches gives node 1 a placement group without room, and counts the batches that are offered to it.
func declineBatches(w *world) *atomic.Int64 {
	offered, cfg := new(atomic.Int64), &w.nodes[1].svc.cfg
	cfg.Decide = func(context.Context, *pontoonpb.DecideCall) (*pontoonpb.DecideReply, error) {
		offered.Add(1)
		return &pontoonpb.DecideReply{Outcome: pontoonpb.Outcome_OUTCOME_ABORTED}, nil
	}
	return offered
}

// Without the placement group, transactions still share batches, but only with an anchor in a range of each.
func TestAnchorIsInEachMember(t *testing.T) {
	const clients, each = 40, 3
	steps := loaded(t, 5*time.Millisecond, func(t *testing.T, w *world) {
		rangePerLetter(w)
		declineBatches(w)
		expectOwnAnchors(t, w)
		putInRanges(t, w, clients, each, func(int) string {
			i := w.roll(len(letters))
			return string([]byte{letters[i], letters[(i+1+w.roll(len(letters)-1))%len(letters)]})
		})
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n > clients*each/2 {
		t.Errorf("%d Commits for %d transactions", n, clients*each)
	}
}

// The coordinator learns only from the Prepares of a batch that the common range of its members has split.
func TestAnchorSplitsBeforePrepare(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		rangePerLetter(w)
		w.mu.Lock()
		w.nodes[1].bounds = slices.Delete(slices.Clone(w.bounds), 1, 2) // a and b seem to be one range
		w.mu.Unlock()
		expectOwnAnchors(t, w)
		together(w, func() { putInRanges(t, w, 2, 1, func(c int) string { return []string{"ac", "bd"}[c] }) })
	})
}

// An anchor that does not know an attempt with volatile locks has aborted it, unless it may have lost the outcome.
func TestUnknownAttempt(t *testing.T) {
	const aborted, unknown = pontoonpb.Outcome_OUTCOME_ABORTED, pontoonpb.Outcome_OUTCOME_UNKNOWN
	for name, c := range map[string]struct {
		anchor     *part
		generation uint64
		want       pontoonpb.Outcome
	}{
		"volatile locks":          {&part{volatile: true}, 9, aborted},
		"placement group":         {nil, 9, aborted},
		"logged locks":            {&part{}, 9, unknown},
		"rebuilt range":           {&part{volatile: true}, 9 + jump.Rebuild, unknown},
		"rebuilt placement group": {nil, 9 + jump.Rebuild, unknown},
	} {
		a := &attempt{anchor: c.anchor, generation: 7}
		if got := a.outcomeOf(&pontoonpb.CommitReply{Generation: c.generation}); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

// Applications on disjoint ranges share no batch, even on the same nodes, once no recent transaction links them.
func TestCohortsComeApart(t *testing.T) {
	longtest.Skip(t)
	loaded(t, 400*time.Millisecond, func(t *testing.T, w *world) {
		rangePerLetter(w)
		linked, offered := time.Now(), declineBatches(w)
		mixedUntil := func(end time.Duration) int64 {
			for time.Since(linked) < end {
				putInRanges(t, w, 16, 1, func(c int) string { return []string{"ab", "cd"}[c%2] })
			}
			return offered.Swap(0)
		}
		putInRanges(t, w, 1, 1, func(int) string { return "bc" })
		if early, late := mixedUntil(3*linkPeriod), mixedUntil(4*linkPeriod); early == 0 || late > 0 {
			t.Errorf("the applications formed %d batches together while they were linked, and %d later", early, late)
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
			for range lateStreak {
				putInRanges(t, w, 1, 1, func(int) string { return c.before })
				time.Sleep(2 * distance) // until it is resolved: a wait for its locks would not count as lateness
			}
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

// The anchor's range learns which outcomes belong to batches, because it must not split those off their members' keys.
func TestBatchOutcomeIsShared(t *testing.T) {
	for _, members := range []int{1, 2} {
		loaded(t, time.Millisecond, func(t *testing.T, w *world) {
			rangePerLetter(w)
			var shared atomic.Bool
			w.intercept = func(_ context.Context, _ []byte, req, _ proto.Message) (bool, error) {
				if commit, ok := req.(*pontoonpb.CommitRequest); ok {
					shared.Store(commit.Shared)
				}
				return false, nil
			}
			together(w, func() { putInRanges(t, w, members, 1, func(int) string { return "ab" }) })
			if shared.Load() != (members > 1) {
				t.Errorf("%d members: shared is %t", members, shared.Load())
			}
		})
	}
}

// A rebuilt anchor proves only a commit.
func TestRebuiltAnchorProvesNoAbort(t *testing.T) {
	const aborted, committed = pontoonpb.Outcome_OUTCOME_ABORTED, pontoonpb.Outcome_OUTCOME_COMMITTED
	for _, c := range []struct {
		generation uint64
		said, want pontoonpb.Outcome
	}{
		{jump.Rebuild + 9, aborted, aborted},
		{2*jump.Rebuild + 9, aborted, pontoonpb.Outcome_OUTCOME_UNKNOWN},
		{2*jump.Rebuild + 9, committed, committed},
	} {
		a := &attempt{anchor: &part{}, generation: jump.Rebuild + 7}
		if got := a.outcomeOf(&pontoonpb.CommitReply{Outcome: c.said, Generation: c.generation}); got != c.want {
			t.Errorf("%v at generation %d: got %v, want %v", c.said, c.generation, got, c.want)
		}
	}
}
