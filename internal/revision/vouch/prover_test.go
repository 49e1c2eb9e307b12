package vouch

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const roundTrip = 16 * time.Millisecond

// authority is that of a sequencer on node 1 in term 7. Replicas have the numbers of their nodes.
func authority(voters int) *Authority {
	a := &Authority{Term: 7}
	for n := 2; n <= voters; n++ {
		a.Others = append(a.Others, Voter{ids.ReplicaID(n), ids.NodeID(n)})
	}
	return a
}

// bench is a prover on node 2 whose calls the test responds to.
type bench struct {
	*Prover
	promised  uint64
	noReplica bool
	calls     []func(uint64, error)
	meter     pace.Meter
}

func newBench() *bench {
	b := &bench{promised: 7}
	b.Prover = NewProver(Config{
		Self: 2, Timeout: time.Second, Pace: &b.meter,
		Promise: func() (ids.ReplicaID, uint64, bool) { return 2, b.promised, !b.noReplica },
		Ask:     func(_ Voter, done func(uint64, error)) { b.calls = append(b.calls, done) },
	})
	return b
}

func expect(t *testing.T, what string, p *Proof, want State) {
	t.Helper()
	if got := p.State(); got != want {
		t.Fatalf("%s: state %d, want %d", what, got, want)
	}
}

func TestMajority(t *testing.T) {
	for voters, needed := range map[int]int{2: 1, 3: 1, 4: 2, 5: 2, 7: 3} {
		p, almost := NewProof(authority(voters)), false
		p.OnAlmost(func() { almost = true })
		p.Promised(1, 7)  // the sequencer counts once
		p.Promised(99, 7) // not a voter
		for i := range needed {
			expect(t, "a minority", p, Pending)
			if last := i == needed-1; almost != last || (p.Completers() != nil) != last {
				t.Fatalf("%d voters, %d vouches: almost %v, completers %v", voters, i, almost, p.Completers())
			}
			p.Promised(ids.ReplicaID(2+i), 7)
			p.Promised(ids.ReplicaID(2+i), 7)
		}
		expect(t, "a majority", p, Proven)
	}
}

func TestOwnVouch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, a := newBench(), authority(3)
		b.Learn(a)
		if expect(t, "sequencer and requester", b.Offer(), Proven); len(b.calls) > 0 {
			t.Fatal("a third voter was asked")
		}
		b.promised = 8
		p := b.Offer()
		expect(t, "the requester has voted for a successor", p, Pending)
		b.calls[0](8, nil)
		expect(t, "so has the third voter", p, Failed)
		if b.Offer() != nil || !b.Worthwhile(&Authority{Term: 8, Others: a.Others}, false) {
			t.Fatal("offers must be suspended for the failed term, and only for it")
		}
		if time.Sleep(suspendFor * time.Second); !b.Worthwhile(a, false) {
			t.Fatal("the suspension does not end")
		}
	})
}

// A vouch from before the sequencer was deposed must not prove a request that began after that.
func TestStartedProofIsNotShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, a := newBench(), authority(5)
		before := b.Resume(nil, a)
		after, shared := b.Resume(nil, a), b.Resume(nil, a)
		if after != shared || len(b.calls) != 3 {
			t.Fatalf("waiting requests do not share the next proof: %d calls", len(b.calls))
		}
		b.calls[0](7, nil)
		expect(t, "the earlier request", before, Proven)
		expect(t, "the later request", after, Pending)
		b.calls[3](8, nil)
		b.calls[4](0, errors.New("unreachable"))
		expect(t, "one voter is left", after, Pending)
		time.Sleep(2 * time.Second)
		expect(t, "after the timeout", after, Failed)
	})
}

func TestWhoOffers(t *testing.T) {
	others := func(voters int) *Authority { // node 2 is not among them
		return &Authority{Term: 7, Others: authority(voters + 1).Others[1:]}
	}
	for name, c := range map[string]struct {
		authority       *Authority
		noReplica, fast bool // fast: it offers on a fast network too
	}{
		"a follower of three":      {authority(3), false, true},
		"a follower of five":       {authority(5), false, false},
		"the sequencer's node":     {others(5), false, true},
		"a node without a replica": {others(3), true, false},
	} {
		b := newBench()
		b.noReplica = c.noReplica
		if got := b.Worthwhile(c.authority, false); got != c.fast {
			t.Errorf("%s offers on a fast network: %v, want %v", name, got, c.fast)
		}
		if b.meter.Observe(1, roundTrip); !b.Worthwhile(c.authority, false) {
			t.Errorf("%s does not offer on a slow network", name)
		}
	}
}

func TestPacedProofs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, a := newBench(), authority(5)
		b.Learn(a)
		b.meter.Observe(1, roundTrip)
		var first, same *Proof
		b.Together(func() { first, same = b.Offer(), b.Offer() })
		second := b.Offer()
		time.Sleep(roundTrip / 8)
		synctest.Wait()
		third := b.Offer()
		if first != same || len(b.calls) != 4 {
			t.Fatalf("%d calls, want two proofs in flight", len(b.calls))
		}
		if b.Resume(first, authority(3)) == first {
			t.Fatal("a proof was reused for other voters")
		}
		b.calls[3](7, nil)
		expect(t, "the second proof", second, Proven)
		expect(t, "the first, whose calls were lost", first, Proven)
		expect(t, "the third", third, Pending)
		b.Close()
		expect(t, "after Close", third, Failed)
		expect(t, "enlisted after Close", b.Enlist(a), Failed)
	})
}

func TestEncoding(t *testing.T) {
	for _, a := range []*Authority{nil, authority(5)} {
		if got, err := FromProto(a.ToProto()); err != nil || !got.Equal(a) {
			t.Errorf("%v became %v: %v", a, got, err)
		}
	}
	one := []uint64{1}
	for _, m := range []*pontoonpb.SequencerAuthority{
		{Term: 7}, {Replicas: one, Nodes: one}, {Term: 7, Replicas: one}, authority(votersMax + 2).ToProto(),
	} {
		if _, err := FromProto(m); err == nil {
			t.Errorf("accepted %v", m)
		}
	}
}
