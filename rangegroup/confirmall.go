package rangegroup

import (
	"github.com/pontoon-kv/pontoon/internal/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/vouch"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
)

// sharedFrom is the number of ranges from which their claims share one join. Below it, the joins are cheap.
const sharedFrom = 5

// idleClaim is what an idle leader claims with any answer of its tenure. See nodeclaim.go.
type idleClaim struct {
	index      uint64
	generation ids.Generation
	tenure     nodeclaim.Tenure
}

// ConfirmAll is Confirm for many ranges. Idle leaders need no turn of their workers. With unproven, the caller
// proves the claims itself: see Claim.Unproven. done is called exactly once for each item and must not block.
//
// The caller may wait for all claims, so a range that is about to change fails instead of waiting.
func (h *Host) ConfirmAll(items []*pontoonpb.ConfirmItem, unproven bool, done func(i int, c Claim, err error)) {
	alone := func(i int) {
		h.confirm(ids.RangeID(items[i].RangeId), &pipeline.Confirmation{
			Generation: ids.Generation(items[i].Generation), Remote: true, Unproven: unproven,
			Done: func(c Claim, err error) { done(i, c, err) },
		})
	}
	var shared []*Replica // by item; nil: it has asked alone
	for i, it := range items {
		r := h.replica(ids.RangeID(it.RangeId))
		if len(items) < sharedFrom || r == nil || r.idleClaim.Load() == nil && r.raft().Role != multiraft.Leader {
			alone(i)
			continue
		}
		if shared == nil {
			shared = make([]*Replica, len(items))
		}
		shared[i] = r
	}
	if shared == nil {
		return
	}
	join := Join{Auth: sequencer.Internal, Done: func(a Answer) {
		idle := Claim{Revision: a.Current, Floor: a.Floor, Keep: a.Keep, Fence: a.Fence, At: h.now()}
		final := idle
		if a.Proof.State() != vouch.Proven {
			idle.Unproven = a.Proof.Authority()
		}
		for i, r := range shared {
			if r == nil {
				continue
			}
			gen := ids.Generation(items[i].Generation)
			if c := r.idleClaim.Load(); c != nil && c.generation == gen && c.tenure == pipeline.TenureOf(&a) {
				idle.Index, idle.Generation = c.index, gen
				final.Index, final.Generation = c.index, gen
				r.claims.note(final, r.waits.index.Load())
				done(i, idle, nil)
				continue
			}
			r.postVisit(&visit{answer: &a, remote: true, unproven: unproven, done: func(c Claim, err error) {
				if err != nil || c.Generation != gen {
					alone(i)
				} else {
					done(i, c, nil)
				}
			}})
		}
	}}
	if unproven {
		join.Proof = sequencer.NoProof
	}
	h.seq.Join(join)
}
