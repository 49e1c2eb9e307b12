package txn

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// mute is a network in which the coordinator's node does not answer. It counts the outcomes that anchors are
// told to forget.
type mute struct {
	bareNet
	forgotten int
}

func (n *mute) Step(_ context.Context, _ []byte, kind pontoonpb.RangeCall_Kind, _, reply proto.Message, _ bool) error {
	switch r := reply.(type) {
	case *pontoonpb.QueryReply:
		r.Outcome = pontoonpb.Outcome_OUTCOME_COMMITTED
	case *pontoonpb.ForgetReply:
		n.forgotten++
	}
	return nil
}

func (n *mute) Alive(ids.NodeID) bool { return false }

// A coordinator's machine, and its clock, may be paused for any time. When it continues and asks again, its
// commit must still be known. An anchor that has forgotten the commit would take the attempt for aborted, and
// the transaction would be executed twice.
func TestSilentCoordinatorIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, gone := &mute{}, false
		s, err := newService(Config{Node: 1, Incarnation: 9, Gone: func(ids.NodeID) bool { return gone }}, n, nil)
		if err != nil {
			t.Fatal(err)
		}
		anchor := ids.UserKey([]byte("a"))
		o := rangegroup.Unforgotten{
			Range: 3, Attempt: ids.Attempt{Node: 2, Incarnation: 8, Seq: 1}, Anchor: anchor, Committed: true, Revision: 5,
			Participants: []ids.Span{{Start: anchor, End: ids.Next(anchor)}},
		}
		wait := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(2 * time.Second) {
				o.Age += 2 * time.Second
				s.Unforgotten(o)
				synctest.Wait()
			}
		}
		if wait(24 * time.Hour); n.forgotten != 0 {
			t.Error("the outcome is forgotten although its coordinator may come back")
		}
		gone = true
		if wait(time.Minute); n.forgotten == 0 {
			t.Error("the outcome stays although its coordinator was removed for good")
		}
		_ = s.Close()
	})
}
