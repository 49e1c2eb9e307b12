package sequencer

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
)

// A response that waits for the sequencer's proof is overtaken by an unproven one. Release may not take back
// the revisions of either.
func TestReleaseKeepsUnprovenRevisions(t *testing.T) {
	m := servingPair(1000).m[0]
	a := &vouch.Authority{Term: 1, Others: []vouch.Voter{{Replica: 2, Node: 2}}}
	session := SessionID{2, 1, 1}
	m.Submit(0, Request{Session: session}, nil)
	m.Flush(0, nil)
	m.cfg.Quorum = true
	m.Submit(0, Request{Session: session, Seq: 1, Epoch: 1, Wanted: 1, Vouched: a}, nil)
	m.Submit(0, Request{Session: session, Seq: 2, Epoch: 1, Wanted: 1, Vouched: a, OffersProof: true}, nil)
	m.Submit(0, Request{Session: session, Seq: 3, Epoch: 1, Wanted: 1, Vouched: a}, nil)
	left := m.Flush(0, nil)
	if len(left) != 1 || left[0].Answer.Unproven != a {
		t.Fatalf("%+v left; want only the response to the offer, unproven", left)
	}
	if c, _ := m.Release(); c.Release.Counter <= left[0].Answer.Current {
		t.Errorf("released at %d after revision %d has left", c.Release.Counter, left[0].Answer.Current+1)
	}
}
