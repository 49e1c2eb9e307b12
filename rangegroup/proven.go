package rangegroup

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// proven returns the claim that a replica's own state proves. It allows serializable reads before the replica
// has heard from its leader.
//
// The claim is not simply M, the greatest revision that was applied. The end of a transaction over several
// ranges may still bring a smaller one. But every transaction that is prepared here by now has a lock record,
// and its revision is above that record's commit-after bound. A transaction that is prepared later takes its
// revision after that. M was given out before, so that revision is greater than M.
func (r *Replica) proven() Claim {
	c := Claim{
		Revision: max(r.applied.MaxRevision, 1), Index: r.applied.Index, Generation: r.desc.Generation,
		Floor: max(r.host.seq.Floor(), r.applied.GCFloor),
	}
	if !ids.UserSpace.Covers(r.desc.Span) {
		return c
	}
	view := r.host.engine.View()
	defer view.Close()
	readable := true
	err := view.ScanKeyed(storage.KeyedLock, r.desc.Span, func(_, _, value []byte) bool {
		rec := &pontoonpb.PreparedRecord{}
		if err := proto.Unmarshal(value, rec); err != nil {
			readable = false
			return false
		}
		c.Revision = min(c.Revision, max(ids.Revision(rec.Floor), 1))
		return true
	})
	if err != nil || !readable {
		r.log.Warn("failed to determine the replica's final state; serializable reads wait for contact with the leader",
			zap.Error(err))
		return Claim{}
	}
	return c
}
