package multiraft

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// With work for thousands of groups, one pass through the run queue can take longer than an election timeout. The
// followers have less to do, so their clocks keep running, and their elections would add to the overload. So the ticker
// sends heartbeats for the leaders that wait. They carry no commit index and confirm no read, so they are as safe as a
// delayed heartbeat from the start of the term.

// backlogTimeouts is for how many election timeouts a group may wait before another leader is better.
const backlogTimeouts = 5

// missedTicks counts the ticks at which a group was still waiting for its previous one. It belongs to the ticker.
type missedTicks struct{ inRow, sinceHeartbeat int32 }

// coverBacklog sends heartbeats for the leaders that miss ticks, unless a worker is stuck, and may be holding them.
func (h *Host) coverBacklog(groups []*Group) {
	stuck := false
	for i := range h.turns {
		stuck = stuck || h.turns[i].lasts(h) >= h.cfg.ElectionTimeout
	}
	waits := func(g *Group) bool { return g.inbox.state.Load()&(evTick|stRunning) == evTick }
	var due []*Group
	for _, g := range groups {
		m := &g.missed
		if !waits(g) {
			m.inRow = 0
			continue
		}
		m.inRow, m.sinceHeartbeat = m.inRow+1, m.sinceHeartbeat+1
		if !stuck && m.sinceHeartbeat >= quiesce.RestTicks && int(m.inRow) <= backlogTimeouts*h.electionTicks {
			m.sinceHeartbeat, due = 0, append(due, g)
		}
	}
	if len(due) == 0 {
		return
	}
	// A heartbeat that followed a sleep notice would wake the followers of a sleeping leader.
	h.sending.Lock()
	defer h.sending.Unlock()
	out := outbox{host: h}
	for _, g := range due {
		if waits(g) {
			addHeartbeats(&out, g)
		}
	}
	out.flush()
}

// addHeartbeats adds a heartbeat for each follower, if g leads and they expect one. It needs no turn of the group.
func addHeartbeats(out *outbox, g *Group) {
	s := g.Status()
	if s.Role != Leader || g.sender.followersAsleep.Load() {
		return
	}
	for _, r := range g.Descriptor().Replicas {
		if r.Replica == s.Replica || !g.host.alive(r.Node) { // a leader that receives nothing must be replaced
			continue
		}
		m := &raftpb.Message{
			Type: raftpb.MsgHeartbeat.Enum(), Term: new(s.Term), To: new(uint64(r.Replica)), From: new(uint64(s.Replica)),
		}
		out.add(outMessage{r.Node, &pontoonpb.RaftMessage{
			RangeId: uint64(s.Range), ToReplica: uint64(r.Replica), Message: encodeMessage(m),
		}})
	}
}
