package router_test

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// widenedLocks leads the first range. Its cached claim reaches a revision beside a lock, but new claims list the whole range
// as locked, and no Settle returns. That happens when a claim merges many locks.
type widenedLocks struct {
	*clienttest.Node
	commitAfter, beside ids.Revision
}

func (r widenedLocks) LocalClaim(id ids.RangeID) (rangegroup.Claim, bool) {
	c, ok := r.Node.LocalClaim(id)
	if id == rangeOfA {
		c.Revision = r.commitAfter
	}
	return c, ok
}

func (r widenedLocks) LocalClaimBesideLocks(id ids.RangeID, _ ids.Span) (rangegroup.Claim, bool) {
	return rangegroup.Claim{Revision: r.beside, Index: uint64(r.beside), At: time.Now()}, id == rangeOfA
}

func (r widenedLocks) ConfirmAllLocal(items []*pontoonpb.ConfirmItem, unproven bool, done func(int, rangegroup.Claim, error)) {
	r.Node.ConfirmAllLocal(items, unproven, func(i int, c rangegroup.Claim, err error) {
		c.Locked = []rangegroup.LockedSpan{{Span: ids.UserSpan([]byte("a"), []byte("m")), CommitAfter: r.commitAfter}}
		done(i, c, err)
	})
}

func (widenedLocks) Submit(rangegroup.Request, func(proto.Message, error)) {}

// A serializable list renews its claims because one range has none that is fresh. The locks of the new claims must not
// take it below what its node has reported.
func TestSerializableStepsBackToCachedClaim(t *testing.T) {
	clienttest.Run(t, 3, []string{"m"}, func(c *clienttest.Cluster) {
		n := c.Nodes[leaderNode]
		old := n.Put(t, "a", "1")
		reported := n.Put(t, "b", "1")
		ranges := widenedLocks{Node: n, commitAfter: ids.Revision(old), beside: ids.Revision(reported)}
		deps := router.Deps{Ranges: ranges, Sender: n, Directory: c, Sequencer: n.Sequencer(), Memory: n.Memory}
		client, err := router.New(router.Config{Node: n.ID, Caller: clienttest.Anonymous}, deps)
		if err != nil {
			t.Fatal(err)
		}
		n.Client.Close()
		n.Client = client
		client.NoteAnswered(reported)

		resp := n.Get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), Serializable: true})
		if resp.Header.Revision != reported || resp.Count != 2 {
			t.Errorf("read %d keys at revision %d, want 2 at %d", resp.Count, resp.Header.Revision, reported)
		}
	})
}
