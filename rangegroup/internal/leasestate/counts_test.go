package leasestate

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// Quota leaves each user three leases in this range.
func (*world) Quota(string, ids.Span) (limit, elsewhere int64) { return 5, 2 }

// TestCountsModel: a grant is rejected exactly at the quota, whatever was retried, revoked or undone before.
func TestCountsModel(t *testing.T) {
	for seed := range uint64(20) {
		rng, table := rand.New(rand.NewPCG(seed, 0)), NewRecords(new(world).deps(), 2, 1)
		for range 300 {
			id, user, live := 1+rng.Int64N(12), []string{"a", "b"}[rng.IntN(2)], 0
			for _, rec := range table.records.Values() {
				if rec.owner.User == user && !rec.revoking {
					live++
				}
			}
			grant := &pontoonpb.GrantLeaseRequest{Id: id, Incarnation: 1, Ttl: 9, Owner: &pontoonpb.LeaseOwner{User: user}}
			ops := []proto.Message{grant, grant, &pontoonpb.MarkLeaseRequest{Id: id}, &pontoonpb.DropLeaseRequest{Id: id, Incarnation: 1}}
			full := live == 3 && table.find(id, 0) == nil
			s, err := table.Evaluate(ops[rng.IntN(len(ops))])
			if err != nil {
				continue // it was not marked
			}
			if r, ok := s.Reply.(*pontoonpb.GrantLeaseReply); ok && (r.Quota > 0) != full {
				t.Fatalf("seed %d: with %d leases: %v", seed, live, r)
			}
			if rng.IntN(3) == 0 {
				table.Undo(s)
			}
		}
	}
}

// TestRewritesKeepOwner: checkpoints, shorter TTLs and marks all replace the stored record.
func TestRewritesKeepOwner(t *testing.T) {
	rec := &leaseRecord{id: 1, owner: leaseowner.Owner{User: "blue", Namespace: "/b/"}}
	for _, c := range []recordChange{{grants: true}, {marks: true}, {checkpoints: true, to: 3}, {checkpoints: true, ttl: 3}} {
		var ws storage.WriteSet
		c.rec = rec
		if c.write(&ws); !bytes.Contains(ws.Bytes(), mustMarshal(rec.owner.Proto())) {
			t.Errorf("%+v drops the owner", c)
		}
	}
}
