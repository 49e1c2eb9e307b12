package router

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

type sequencerWithProver struct {
	fakeSequencer
	prover *vouch.Prover
}

func (s sequencerWithProver) Prover() *vouch.Prover { return s.prover }

// cannedLeader gives the same reply to every call.
type cannedLeader struct {
	Sender
	reply *pontoonpb.ConfirmReply
}

func (l cannedLeader) Go(_ context.Context, _ ids.NodeID, _ CallKind, _ []byte, done func([]byte, error)) {
	done(proto.Marshal(l.reply))
}

// The reader's node is a voter that has promised term 8, and so has the third voter.
func TestReaderProvesClaims(t *testing.T) {
	term := func(n uint64) *vouch.Authority {
		return &vouch.Authority{Term: n, Others: []vouch.Voter{{Replica: 1, Node: 1}, {Replica: 3, Node: 3}}}
	}
	for name, c := range map[string]struct {
		expected, got *vouch.Authority
		position      uint32
		served        bool
	}{
		"current sequencer":            {term(8), term(8), 1, true},
		"deposed sequencer":            {term(7), term(7), 1, false},
		"only the leader's is deposed": {term(8), term(7), 1, false},
		"only the reader's is deposed": {term(7), term(8), 1, true},
		"proven by the leader":         {term(7), term(7), 0, true},
		"unproven without an offer":    {nil, term(8), 1, false},
		"unknown authority":            {term(8), term(8), 2, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			prover := vouch.NewProver(vouch.Config{
				Self: 1, Timeout: time.Second,
				Promise: func() (ids.ReplicaID, uint64, bool) { return 1, 8, true },
				Ask:     func(_ vouch.Voter, done func(uint64, error)) { done(8, nil) },
			})
			prover.Learn(c.expected)
			leader := cannedLeader{reply: &pontoonpb.ConfirmReply{
				Results:     []*pontoonpb.ConfirmResult{{Revision: 49, Unproven: c.position}},
				Authorities: []*pontoonpb.SequencerAuthority{c.got.ToProto()},
			}}
			confirms := &confirmer{
				self: 1, ranges: &fakeNode{}, sender: leader, sequencer: sequencerWithProver{prover: prover},
				gets: &getRunner{}, ctx: t.Context(), calls: &fakeCounter{}, timeout: time.Second,
			}
			confirms.init()
			defer confirms.close()
			claim, err := confirms.join(ids.FirstUserRange, 1, 2).wait(t.Context())
			if (err == nil) != c.served || (claim.Revision == 49) != c.served || claim.Unproven != nil {
				t.Errorf("%s: claim %+v, error %v", name, claim, err)
			}
		})
	}
}
