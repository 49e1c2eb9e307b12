package multiraft

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// TestNoteCommitted: a follower applies the entry that it is told of, if and when its log has that very entry. It keeps
// its leader, and sends no response.
func TestNoteCommitted(t *testing.T) {
	for _, test := range []struct {
		name      string
		laterTerm uint64
		early     bool // the note arrives before the entry
		applies   bool
	}{
		{name: "the same entry", applies: true},
		{name: "before the entry", early: true, applies: true},
		{name: "another term", laterTerm: 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
				follower := c.followers[0]
				before := c.status(follower)
				entry := storage.EntryID{Term: before.Term + test.laterTerm, Index: c.status(c.first).Last + 1}
				var responses atomic.Int64
				hideCommit := dropRule(func(from, _ ids.NodeID, payload []byte) bool {
					m, err := decodeMessage(payload)
					if err != nil {
						return false
					}
					if from == follower.id && m.GetType() == raftpb.MsgHeartbeatResp {
						responses.Add(1)
					}
					return m.GetCommit() >= entry.Index || m.GetType() == raftpb.MsgHeartbeat
				})
				c.drop.Store(&hideCommit)
				time.Sleep(20 * time.Millisecond) // for heartbeats in flight
				responses.Store(0)

				g := follower.host.Group(c.r)
				if test.early {
					g.NoteCommitted(entry)
				}
				c.propose(c.r, "a")
				time.Sleep(50 * time.Millisecond)
				g.NoteCommitted(entry)
				time.Sleep(10 * time.Millisecond)

				after := g.Status()
				if applied := after.Applied >= entry.Index; applied != test.applies || after.Last != entry.Index {
					t.Errorf("after a note of %+v, the follower has %+v", entry, after)
				}
				if after.Leader != before.Leader || responses.Load() > 0 {
					t.Errorf("the follower has the leader %d, and has sent %d responses", after.Leader, responses.Load())
				}
			})
		})
	}
}
