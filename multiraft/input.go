package multiraft

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// handleInput handles the content of the inbox in this order: completed appends, messages, commands. It
// reports whether the group has to be awake.
func (g *Group) handleInput(m turnInput) (woken bool) {
	g.heardLeader = false
	g.input = m
	g.appender.inFlight -= len(m.done)
	for i := range m.done {
		g.completed(&m.done[i])
	}
	g.reloading = g.reloading && g.appender.inFlight > 0
	for _, in := range m.messages {
		if g.handleMessage(in) {
			woken, g.sleep.notified = true, false
		}
	}
	for i := range m.commands {
		if g.handleCommand(&m.commands[i]) {
			woken, g.sleep.notified = true, false
		}
	}
	if m.committed.Index > g.status.Commit {
		g.followCommitted(m.committed)
	}
	g.input = turnInput{}
	return woken
}

// completed handles a completed append.
func (g *Group) completed(c *completion) {
	if c.err != nil {
		panic(c.err) // for endTurn
	}
	if c.installed != nil {
		g.restored(c.installed)
	}
	if g.reloading {
		return // the responses are for the old Raft
	}
	for _, r := range c.responses {
		g.raft.Step(r)
	}
}

// handleMessage handles a message from another replica.
func (g *Group) handleMessage(in inMessage) (woken bool) {
	if g.reloading {
		return true // dropped, as during a restart
	}
	if isNote(in.payload) && !isStamped(in.payload) {
		return g.handleNote(in)
	}
	m, stamp, err := decodeStamped(in.payload)
	if err != nil {
		g.malformed(in, err)
		return false
	}
	if stamp.kind == noteStamped && !g.host.vouched(stamp) {
		return false
	}
	// A follower that forwards a request for a transfer names the future leader in it, not itself.
	if m.GetType() != raftpb.MsgTransferLeader && g.fromRemoved(m.GetFrom(), in.from) {
		return false
	}
	if m.GetType() == raftpb.MsgTimeoutNow && (g.host.hangs() || g.host.cfg.Unready(g.r)) {
		return false // the new leader could not serve requests
	}
	if m.GetType() == raftpb.MsgTimeoutNow && g.snapshots.quarantined() {
		return false // it could serve nothing
	}
	if len(m.GetEntries()) > 0 && m.GetType() == raftpb.MsgApp {
		if g.toApply.full() || !g.admitsReplay(m) {
			g.host.metrics.droppedFull.Inc()
			return true // the leader sends them again
		}
	}
	if carriesReplicated(m) {
		g.truncator.Replicated = m.GetRejectHint()
	}
	g.sender.heartbeats.Received(m)
	if m.GetType() == raftpb.MsgVoteResp && g.deferVote(m) {
		return true
	}
	if m.GetType() == raftpb.MsgPreVoteResp && !m.GetReject() && g.election.yielding {
		return true
	}
	g.beforeStep(m)
	// Raft answers this with an append, and every read index causes a heartbeat.
	g.log.OneEntry = m.GetType() == raftpb.MsgHeartbeatResp && g.replayPaused(m.GetFrom())
	if g.early != nil {
		g.stepEarly(m)
	} else {
		g.raft.Step(m)
	}
	g.log.OneEntry = false
	switch m.GetType() {
	case raftpb.MsgTimeoutNow:
		g.raft.RememberTimeoutNow(m)
	case raftpb.MsgHeartbeat:
		g.heardLeader, g.sleep.notified = true, false
		g.election.heardLeader()
		if quiesce.IsNotice(m) {
			g.acceptNotice(m)
		}
		fallthrough
	case raftpb.MsgHeartbeatResp:
		g.wake()
		return false
	case raftpb.MsgApp:
		g.heardLeader = true
		g.election.heardLeader()
	case raftpb.MsgPreVoteResp:
		g.tellRejecter(m)
	}
	return true
}

// deferVote queues a vote behind this candidate's pending log writes, if there are any, and reports whether it
// did. Raft would declare it the leader on the other votes alone, before its own term is durable. After a power
// failure it could then win the same term again, and give different entries the same index and term.
func (g *Group) deferVote(m *raftpb.Message) bool {
	g.takeReady() // the term may have begun in this turn
	if g.appender.inFlight == 0 || g.raft.Soft.RaftState != raft.StateCandidate {
		return false
	}
	g.appender.add(appendJob{local: []*raftpb.Message{m}})
	return true
}

// handleNote handles a note from another replica.
func (g *Group) handleNote(in inMessage) (woken bool) {
	n, err := decodeNote(in.payload)
	if err != nil {
		g.malformed(in, err)
		return false
	}
	if n.kind != noteGone && g.fromRemoved(n.from, in.from) {
		return false
	}
	if n.kind == noteAbsent {
		if g.role() == Candidate {
			g.snapshots.seed(ids.ReplicaID(n.from))
		}
		return false
	}
	g.takeReady() // of earlier messages
	switch n.kind {
	case noteWake:
		g.hearCommitted(storage.EntryID{Term: n.logTerm(), Index: n.commit})
		if g.status.Role == Leader {
			g.assertLeadership()
		} else if g.role() == Candidate && g.election.restartsOnProbe() {
			g.election.campaign()
		}
		return true
	case noteGone:
		return g.dismissed(n)
	case noteResigned:
		g.election.leaderResigned(n, g.appender.hard.GetTerm())
		return true
	case noteNoSpace:
		g.pauseReplay(n)
		return true
	}
	return false
}

func (g *Group) malformed(in inMessage, err error) {
	g.host.metrics.droppedMalformed.Inc()
	g.host.log.Warn("dropped a malformed Raft message", zap.Uint64("range", uint64(g.r)),
		zap.Stringer("from", in.from), zap.Error(err))
}

// handleCommand executes a command from another goroutine.
func (g *Group) handleCommand(c *command) (woken bool) {
	switch c.kind {
	case commandCampaign:
		g.election.Schedule(0)
		g.election.campaign()
	case commandTransfer:
		if g.status.Role == Leader || g.status.Leader != 0 {
			g.raft.TransferLeader(uint64(c.replica))
		}
	case commandYield:
		if g.status.Role == Leader {
			g.raft.Yield()
		}
	case commandWake:
		g.wakeUp()
	case commandProbe:
		g.probeVoters()
	case commandAdmitted:
		g.election.resume()
		return false // a candidate is awake
	case commandCommitted:
		g.hearCommitted(c.entry)
	case commandLeaderDead:
		g.leaderDied(c.node, c.delay)
		return false // leaderDied decides
	case commandSnapshot:
		g.stepSnapshot(c.snapshot)
	case commandReport:
		if g.snapshots.copies.Sent(uint64(c.replica), c.flight, c.err) {
			g.raft.SnapshotDone(uint64(c.replica), c.err)
		}
	}
	return true
}

// wakeUp wakes the whole group. A leader sends heartbeats. A follower asks its leader for them, or starts an
// election if the leader's node is gone.
func (g *Group) wakeUp() {
	l := g.status.Leader
	switch {
	case g.status.Role == Leader:
		g.assertLeadership()
	case l != 0 && g.members.lives(uint64(l)):
		g.wakeLeader()
	case l != 0:
		g.leaderDied(g.members.nodeOf(l), 0)
	}
}

// rejectInput empties the inbox of a replica that has stopped.
func (g *Group) rejectInput() {
	m := g.inbox.take()
	g.appender.inFlight -= len(m.done)
	g.input.commands = append(g.input.commands, m.commands...)
	for _, c := range g.input.commands {
		if c.snapshot != nil {
			c.snapshot.reject(errStopped)
		}
	}
	g.input = turnInput{}
}

// finishRemoval ends the group when the log writer has no more jobs of it. It reports whether the turn is
// over.
func (g *Group) finishRemoval() bool {
	if g.inbox.closed() {
		return true
	}
	g.stopped = errRemoved
	g.rejectInput()
	if g.appender.inFlight > 0 {
		return true // its completion causes another turn
	}
	g.inbox.close()
	g.snapshots.copies.Reset()
	g.truncator.Reset()
	g.toApply.abandon()
	g.host.metrics.moved(g.status.Role, roleNone)
	if g.status.Stopped {
		g.host.metrics.stopped.Dec()
	}
	g.status.Role, g.status.Leader = Follower, 0
	g.published.store(&g.status)
	g.host.trackPeers(g.Descriptor(), nil) // not earlier, because the replica may just have learned of others
	g.host.setAwake(g, false)
	g.sleep.stopWaiting()
	close(g.done)
	return true
}
