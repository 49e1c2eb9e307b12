package rangegroup

import (
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft"
)

// earlyEntry is an entry of a fakeGroup that was proposed before its proof.
type earlyEntry struct {
	index          uint64
	proven, failed bool
}

func (g *fakeGroup) CanVouch(s multiraft.Stamp) bool { return len(s.Voters) > 0 }

func (g *fakeGroup) ProposeEarly(data []byte, _ multiraft.Stamp, then func(func(bool))) (uint64, error) {
	index, err := g.Propose(data)
	if err == nil {
		e := &earlyEntry{index: index}
		g.early = append(g.early, e)
		then(func(proven bool) { e.proven, e.failed = proven, !proven })
	}
	return index, err
}

// stored returns the last index that a disk may hold.
func (g *fakeGroup) stored() uint64 {
	for _, e := range g.early {
		if !e.proven {
			return e.index - 1
		}
	}
	return g.last()
}

// reloadIfFailed does what multiraft does after a failed proof.
func (w *pipelineWorld) reloadIfFailed() bool {
	failed := slices.ContainsFunc(w.g.early, func(e *earlyEntry) bool { return e.failed })
	if failed {
		w.depose()
	}
	return failed
}

// slowNetwork turns pacing on.
func (w *pipelineWorld) slowNetwork() {
	w.h.pipelines.Pace = new(pace.Meter)
	w.h.pipelines.Pace.Observe(2, 20*time.Millisecond)
}

// TestWhenEntriesAreEarly: an entry precedes its proof only if every condition holds, and never its commit.
func TestWhenEntriesAreEarly(t *testing.T) {
	for _, lacks := range []string{"nothing", "a slow network", "a registration"} {
		w := newUnprovenWorld(t, lacks != "a registration")
		if lacks != "a slow network" {
			w.slowNetwork()
		}
		index, put := w.g.last(), w.send(putOf("a", "1"))
		w.exchange()
		if early := w.g.last() > index; early != (lacks == "nothing") || put.done || w.g.stored() > index {
			t.Errorf("lacking %s: proposed early: %v, put %+v", lacks, early, put)
		}
		if w.endProof(true); !put.done || put.err != nil {
			t.Errorf("lacking %s: after the proof: %+v", lacks, put)
		}
	}
}

// TestEarlyModel runs the pipeline's model with early entries, whose proofs end late, out of order, or in failure.
//
//longtest:long
//longtest:search -rangegroup.seeds=100
func TestEarlyModel(t *testing.T) {
	reloads := 0
	for seed := range longtest.Seeds(int64(seedsOf(60, 10))) {
		w, rng := newPipelineWorld(t, seed), rand.New(rand.NewSource(seed))
		w.slowNetwork()
		unproven := withoutProofs(w.h)
		w.elect()
		for range 400 {
			if w.step(); rng.Intn(6) == 0 {
				unproven.endAny(rng.Intn)
			}
			if rng.Intn(4) == 0 && w.reloadIfFailed() {
				reloads++
			}
		}
		w.seq.answer(nil, 1<<20)
		unproven.restore(w.h)
		w.reloadIfFailed()
		if w.settle(); w.fail == "" {
			w.judge()
		}
		if w.fail != "" {
			t.Fatalf("seed %d: %s", seed, w.fail)
		}
	}
	if reloads == 0 {
		t.Error("no early entry has lost its proof")
	}
}
