package quiesce

import (
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// leader has the followers 2 and 3, which have its whole log and know its commit index.
type leader struct {
	Heartbeats
	View
	now   int64
	extra pacing.Budget
}

func newLeader() *leader {
	l := &leader{Last: 10, Commit: 10, now: 100}
	for id := uint64(2); id <= 3; id++ {
		l.Peers = append(l.Peers, Peer{id, tracker.Progress{Match: 10, State: tracker.StateReplicate}, true})
		l.Sent(l.heartbeat(id))
		l.respond(id)
	}
	return l
}

func (l *leader) heartbeat(to uint64) *raftpb.Message {
	return &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), To: &to, Commit: new(l.Commit)}
}

func (l *leader) respond(from uint64) {
	l.Received(Announce(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: &from}))
}

// beats runs some ticks, and returns the number of heartbeats to follower 2. Follower 3 always responds.
func (l *leader) beats(ticks, budget int, responds bool) (count int) {
	for range ticks {
		l.now++
		l.extra.Refill(budget)
		l.Observe(&l.View, l.now, false)
		l.Schedule(&l.View, 10, &l.extra)
		for _, p := range l.Peers {
			if m := l.heartbeat(p.ID); !l.Drops(m) {
				if l.Sent(m); p.ID == 2 {
					count++
				}
				if responds || p.ID == 3 {
					l.respond(p.ID)
				}
			}
		}
	}
	return count
}

func TestHeartbeatsPerTick(t *testing.T) {
	const ticks = 4 * RestTicks
	for name, c := range map[string]struct {
		change   func(*leader)
		budget   int
		responds bool
		want     int
	}{
		"idle":                     {func(*leader) {}, ExtraMax, true, 4},
		"transfer":                 {func(l *leader) { l.Transferring = true }, 0, true, ticks},
		"probing":                  {func(l *leader) { l.Peers[0].Progress.State = tracker.StateProbe }, 0, true, ticks},
		"dead node":                {func(l *leader) { l.Peers[0].Alive = false }, ExtraMax, false, 4},
		"lost responses":           {func(*leader) {}, ExtraMax, false, 8},
		"lost responses, overload": {func(*leader) {}, 0, false, 4},
	} {
		l := newLeader()
		c.change(l)
		if got := l.beats(ticks, c.budget, c.responds); got != c.want {
			t.Errorf("%s: %d heartbeats in %d ticks, want %d", name, got, ticks, c.want)
		}
	}
}

func TestNotices(t *testing.T) {
	l := newLeader()
	v, p := &l.View, l.Peers[0]
	if !l.Idle(v) || !l.Settled(v) || !l.NeedsNotice(v, p, true) || l.NeedsNotice(v, p, false) {
		t.Fatal("an idle leader must send a notice only if it sleeps too")
	}
	if l.Sent(v.Notice(1, 2, 7)); !l.AnyNotified() || !l.Settled(v) || l.NeedsNotice(v, p, true) {
		t.Error("a notice must be sent once, and needs no response")
	}
	if l.Sent(l.heartbeat(2)); l.AnyNotified() || l.Settled(v) {
		t.Error("a heartbeat must wake the follower, and keep the leader awake")
	}
	if l.Received(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: new(uint64(2))}); l.Idle(v) {
		t.Error("a response for an absent replica must keep the leader awake")
	}
}
