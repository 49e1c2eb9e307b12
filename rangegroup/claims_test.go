package rangegroup

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// remoteClaim returns a claim for another node, and whether the leader has announced its index for it.
func (w *pipelineWorld) remoteClaim(t *testing.T, takesCommits bool) (claim Claim, announced bool) {
	t.Helper()
	g := &tellGroup{fakeGroup: w.g}
	w.r.setGroup(g)
	w.h.register(w.r).Seal()
	call := &pontoonpb.ConfirmCall{Items: []*pontoonpb.ConfirmItem{{RangeId: 3, Generation: 1}}, TakesCommits: takesCommits}
	w.h.ConfirmAll(call, func(_ int, c Claim, _ error) { claim = c })
	w.seq.answer(nil, 1)
	w.r.process(g)
	if claim.Index != w.g.last() {
		t.Fatalf("the claim is %+v, and the last entry %d", claim, w.g.last())
	}
	return claim, slices.Contains(g.told, claim.Index)
}

// TestClaimCarriesCommit: a claim names the term of its entry only if that is committed. The leader announces the commit
// in all other cases, and once for the callers that do not take it from a claim.
func TestClaimCarriesCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := idleLeader(t)
		expect := func(when string, takesCommits, wantCarried, wantAnnounced bool) {
			t.Helper()
			claim, announced := w.remoteClaim(t, takesCommits)
			var wantTerm uint64
			if wantCarried {
				wantTerm = w.g.status.Term
			}
			if claim.CommittedTerm != wantTerm || announced != wantAnnounced {
				t.Errorf("%s: term %d, announced %v; want %d, %v", when, claim.CommittedTerm, announced, wantTerm, wantAnnounced)
			}
		}
		w.send(&pb.PutRequest{Key: []byte("a")})
		w.seq.answer(nil, 1)
		w.r.process(w.g)
		expect("a write is in flight", true, false, true)

		w.commitSome(10)
		expect("the worker makes the claim", true, true, false)
		expect("the leader is idle", true, true, false)
		expect("the first caller that needs an announcement", false, true, true)
		expect("the second one", false, true, false)

		// The pipeline is idle while an entry of the replica itself is in flight.
		w.r.inbox.push(event{floor: w.seq.current})
		w.r.process(w.g)
		if w.g.last() == w.g.commit {
			t.Fatal("the floor was not appended")
		}
		expect("a floor is in flight", true, false, true)
		expect("it is still in flight", true, false, false)
	})
}

// TestFollowerTakesCommit: a replica passes a claim's entry to Raft, unless it may belong to another log.
func TestFollowerTakesCommit(t *testing.T) {
	w := idleLeader(t)
	w.h.register(w.r).Seal()
	next := w.g.last() + 1
	w.h.Note(3, Claim{Revision: 5, Index: next, Generation: 1})
	w.h.Note(3, Claim{Revision: 5, Index: next, Generation: 2, CommittedTerm: 7})
	if w.g.noted != (storage.EntryID{}) {
		t.Errorf("entry %+v counts as committed", w.g.noted)
	}
	if w.g.wakes != 1 {
		t.Errorf("the replica has asked its leader %d times, want once", w.g.wakes)
	}
	w.h.Note(3, Claim{Revision: 5, Index: next, Generation: 1, CommittedTerm: 7})
	if want := (storage.EntryID{Term: 7, Index: next}); w.g.noted != want {
		t.Errorf("entry %+v counts as committed, want %+v", w.g.noted, want)
	}
}

// TestClaimBesideLocks: a replica serves a claim with locks only for other keys, once it has the claim's index, and while
// its range is the same.
func TestClaimBesideLocks(t *testing.T) {
	locks := []LockedSpan{{Span: span("m", ""), CommitAfter: 900}}
	for _, test := range []struct {
		name       string
		read       ids.Span
		unapplied  uint64
		generation ids.Generation
		serves     bool
	}{
		{"another key", span("n", ""), 0, 1, true},
		{"the locked key", span("m", ""), 0, 1, false},
		{"a list with it", span("a", "z"), 0, 1, false},
		{"an unapplied index", span("n", ""), 1, 1, false},
		{"another generation", span("n", ""), 0, 2, false},
	} {
		w := idleLeader(t)
		w.h.register(w.r).Seal()
		w.h.Note(3, Claim{Revision: 1000, Index: w.g.last() + test.unapplied, Generation: test.generation, Locked: locks})
		if c, ok := w.h.LocalClaimBesideLocks(3, test.read); ok != test.serves || ok && c.Revision != 1000 {
			t.Errorf("%s: %+v, %v", test.name, c, ok)
		}
		if c, _ := w.h.LocalClaim(3); c.Revision > 900 {
			t.Errorf("%s: the claim for the whole range is %+v", test.name, c)
		}
	}
}
