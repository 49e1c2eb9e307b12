package router

import (
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// A leader may make a claim before the sequencer's leadership is proven. Such a claim shows what is final, but a newer
// sequencer may have issued later revisions. The reader's node obtains the proof, and collects the vouches while its
// call is in flight. So a read at a follower takes one round trip if the leader is on the sequencer's node.

// prove ends a batch once its claims are proven. Claims whose proof fails become errors.
func (c *confirmer) prove(sent *claimsBatch) {
	b, claims := &sent.Data, sent.Data.claims
	i := slices.IndexFunc(claims, func(c rangegroup.Claim) bool { return c.Unproven != nil })
	switch {
	case i < 0:
		sent.Finish(nil)
		return
	case b.proof == nil:
		sent.Finish(errors.New("malformed confirm reply: unexpected unproven claim"))
		return
	}
	a := claims[i].Unproven
	c.sequencer.Prover().Resume(b.proof, a).Then(func(proven bool) {
		for i := range claims {
			if !a.Equal(claims[i].Unproven) {
				continue
			}
			if claims[i].Unproven = nil; !proven {
				claims[i] = rangegroup.Claim{}
				b.errs[i] = &ids.UnavailableError{Range: b.items[i].id, Reason: "failed to prove the sequencer's response"}
			}
		}
		c.prove(sent) // during a failover, the claims may come from several sequencers
	})
}

// decodeAuthorities returns the sequencer terms and voters for which a reply's claims must be proven, indexed by
// ConfirmResult.Unproven.
func decodeAuthorities(r *pontoonpb.ConfirmReply) ([]*vouch.Authority, error) {
	out := make([]*vouch.Authority, 1, 2)
	for _, m := range r.Authorities {
		a, err := vouch.FromProto(m)
		if err != nil {
			return nil, err
		}
		out = append(out, a)
	}
	for _, res := range r.Results {
		if uint64(res.GetUnproven()) >= uint64(len(out)) {
			return nil, errors.New("a claim names an unknown authority")
		}
	}
	return out, nil
}
