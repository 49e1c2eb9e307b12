package multiraft

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// An idle group sleeps: it has no ticks and no messages. This is how it falls asleep and wakes:
//
//	leader                         follower
//	  │ idle for idleTicksMin        │
//	  │── sleep(term, commit, n) ───►│ has exactly that, all of it applied, nothing to do
//	  │◄─ asleep(term, commit, n) ───│ sleeps
//	  │ all others confirmed: sleeps │
//	  ┆                              ┆
//	  │◄─ any message, wake ─────────│ its node misses the leader's, or a request gets no answer here
//	  │── heartbeat ────────────────►│
//
// If a follower sleeps while its leader stays awake, the next heartbeat wakes it. If the node of a sleeping
// leader dies, the nodes of its followers notice that. They check each node once per heartbeat, not each
// group. The replica must then first forget its leader. With CheckQuorum, a replica that remembers a leader,
// and whose clock stood still, refuses its vote to all candidates.
const (
	// idleTicksMin is how many ticks a leader must be idle before it proposes to sleep.
	idleTicksMin = 5
	// campaignTicks is the number of ticks without a leader after which the preferred replica campaigns
	// again. It does so campaignsMax times. After that, election timeouts decide.
	campaignTicks = 3
	campaignsMax  = 5
	// votingMax bounds how long a replica waits for the votes of others, in election timeouts.
	votingMax = 3
	// wakeSpread is the delay between the elections of two groups after the node that led them has died. All
	// of them begin within half an election timeout, so that they end before other replicas time out. A longer
	// delay saves no work, because the groups are ticked while they wait.
	wakeSpread = 50 * time.Microsecond
)

// sleeper is the sleep state of a group.
type sleeper struct {
	awake     bool
	idle      int    // ticks without work
	serial    uint64 // of the current proposal to sleep
	commit    uint64 // proposed with it
	confirmed []uint64
	// campaignIn is the number of ticks after which this replica campaigns if there is no leader. 0 means
	// never.
	campaignIn int
	campaigns  int
	votes      int  // ticks for which this replica does not campaign, see voting
	deferTicks int  // ticks for which this replica leaves the election to another, see deferring
	asked      bool // this replica has asked the others for the leader
	shown      bool // since the last tick, this leader has answered such a question
}

// wake ends the group's sleep, or delays the next one.
func (g *Group) wake() {
	g.sleep.idle = 0
	g.sleep.confirmed = g.sleep.confirmed[:0]
	g.sleep.serial++
	if g.sleep.awake {
		return
	}
	g.sleep.awake = true
	g.status.Asleep = false
	g.host.setAwake(g, true)
	if !g.heardLeader {
		g.wakeLeader() // otherwise the other replicas would soon miss the leader
	}
}

// wakeLeader asks the leader for a heartbeat, if it is on another live node.
func (g *Group) wakeLeader() {
	if l := g.status.Leader; l != 0 && l != g.replica && g.host.alive(g.nodeOf(l)) {
		g.sendNote(uint64(l), note{kind: noteWake})
	}
}

// appear makes a leader send heartbeats, by a tick of raft, so that the others learn of it. It does so at
// most once between two ticks, however many replicas ask. Otherwise raft's clock would run ahead of the
// answers, and the leader would step down.
func (g *Group) appear() {
	g.wake()
	if !g.sleep.shown {
		g.sleep.shown = true
		g.pulse.show()
		g.raft.Tick()
	}
}

// sendNote sends a note after all earlier messages. A confirmation of sleep must not change places with the
// answer to a heartbeat, because that answer would wake the leader.
func (g *Group) sendNote(to uint64, n note) {
	g.takeReady()
	g.post()
	n.from, n.term = uint64(g.replica), g.hard.GetTerm()
	if p, ok := g.address(to, n.encode()); ok {
		g.out.add(p)
	}
}

// tick handles the end of a heartbeat interval.
func (g *Group) tick() {
	if !g.sleep.awake {
		return // it fell asleep while the tick was under way
	}
	g.writePending()
	if g.voting() || g.deferring() {
		return
	}
	// Some ticks of raft make it treat the followers as dead until they answer. Their log must not be
	// truncated then. So there is no truncation if appear has caused a tick.
	if !g.sleep.shown {
		g.maybeTruncate()
	}
	g.sleep.shown = false
	if g.status.Role == Leader {
		g.beat()
	}
	g.raft.Tick()
	g.transferring = g.transferring && g.raft.BasicStatus().LeadTransferee != 0
	g.leaveJoint()
	g.releaseHeld()
	g.sleep.idle++
	if g.removed() {
		_ = g.raft.ForgetLeader() // it ignores this replica; if none answers, the node asks elsewhere
		g.show()
		return
	}
	if g.status.Leader != 0 {
		g.sleep.campaignIn = 0
		return
	}
	if !g.sleep.asked {
		g.show() // just started: asks the leader, which may be asleep, for a heartbeat
	}
	if g.sleep.campaignIn > 0 {
		if g.sleep.campaignIn--; g.sleep.campaignIn == 0 {
			g.campaign()
		}
	}
}

// voting reports whether an election waits for a disk. To write a vote, or an entry before it, may take
// longer than an election timeout. Without a pause, all replicas would campaign again before any vote is
// sent, forever. After the write, the pause lasts as long again, because the other disks may be as slow, and
// busy with other groups.
func (g *Group) voting() bool {
	s := &g.sleep
	switch {
	case g.status.Leader != 0:
		s.votes = 0
	case g.appends > 0:
		s.votes = min(s.votes+1, votingMax*g.host.electionTicks)
		return true
	case s.votes > 0:
		s.votes--
		return true
	}
	return false
}

// deferring reports whether this replica still leaves the election to the preferred one, and counts the tick.
// A node that runs thousands of elections falls behind. If the other replicas timed out meanwhile, they would
// split the votes and add to the backlog.
func (g *Group) deferring() bool {
	if g.sleep.deferTicks == 0 {
		return false
	}
	g.sleep.deferTicks--
	return true
}

// removed reports whether this replica was removed from its group. It keeps voting until a quorum confirms
// the removal; see dismiss.go.
func (g *Group) removed() bool {
	if len(g.dismissedBy) > 0 {
		return true
	}
	id, conf := uint64(g.replica), g.log.conf
	return !slices.Contains(conf.GetVoters(), id) && !slices.Contains(conf.GetVotersOutgoing(), id) &&
		!slices.Contains(conf.GetLearners(), id) && !slices.Contains(conf.GetLearnersNext(), id)
}

// show tells the other voters that this replica is here.
func (g *Group) show() {
	g.sleep.asked = true
	for _, id := range g.log.conf.GetVoters() {
		if id != uint64(g.replica) {
			g.showTo(id)
		}
	}
}

func (g *Group) showTo(id uint64) {
	g.sendNote(id, note{kind: noteWake, commit: g.applied.Index, serial: g.applied.Term})
}

// releaseHeld sends messages that were held back. A leader's tick sends heartbeats with the commit index. But
// they name at most the index that the replica has acknowledged.
func (g *Group) releaseHeld() {
	if len(g.held) == 0 {
		return
	}
	g.peers(func(id uint64, pr tracker.Progress) {
		for _, m := range g.held {
			if m.GetTo() == id && pr.Match < g.status.Last {
				g.due = append(g.due, m)
			}
		}
	})
	g.held = nil
}

// campaign starts an election, and schedules another one in case it fails.
func (g *Group) campaign() {
	_ = g.raft.Campaign()
	g.sleep.deferTicks = 0
	if g.sleep.campaigns++; g.sleep.campaigns < campaignsMax {
		g.sleep.campaignIn = campaignTicks
	}
}

// leaderDied handles the death or restart of the leader's node. delay spreads the elections of many groups.
func (g *Group) leaderDied(node ids.NodeID, delay int) {
	if g.status.Role == Leader || g.status.Leader != 0 && g.nodeOf(g.status.Leader) != node {
		return
	}
	slept := !g.sleep.awake
	g.wake()
	_ = g.raft.ForgetLeader()
	g.takeReady()
	g.changed() // a tick in the same turn must not see the dead leader
	switch {
	case g.shouldLead():
		g.sleep.campaigns, g.sleep.campaignIn, g.sleep.deferTicks = 0, 1+delay, 0
	case slept && !g.host.alive(node):
		// The logs of a sleeping group are equal, so the preferred replica can win. In an awake group it may be
		// behind, and after a restart it may be on the node that is still starting.
		g.sleep.deferTicks = 2 * int(g.host.spread.Load())
	}
}

// shouldLead reports whether this replica is the voter with the lowest id whose node lives.
func (g *Group) shouldLead() bool {
	lowest := uint64(0)
	for _, id := range g.log.conf.GetVoters() {
		if g.lives(id) && (lowest == 0 || id < lowest) {
			lowest = id
		}
	}
	return lowest == uint64(g.replica)
}

// lives reports whether the node of a replica is alive.
func (g *Group) lives(id uint64) bool {
	return id == uint64(g.replica) || g.host.alive(g.nodeOf(ids.ReplicaID(id)))
}

// quiet reports whether all entries in the log are committed, durable and applied.
func (g *Group) quiet() bool {
	return g.status.Last == g.status.Commit && g.applied.Index == g.status.Commit &&
		g.appends == 0 && !g.again && len(g.reads) == 0 && !g.installing && g.sm.Idle()
}

// maybeSleep makes an idle leader propose to sleep, once per tick.
func (g *Group) maybeSleep() {
	if g.status.Role != Leader || g.sleep.idle < idleTicksMin || len(g.sending) > 0 || !g.quiet() ||
		g.raft.BasicStatus().LeadTransferee != 0 {
		return
	}
	ready, others := true, 0
	g.peers(func(_ uint64, pr tracker.Progress) {
		others++
		ready = ready && pr.Match == g.status.Last && pr.State == tracker.StateReplicate && pr.RecentActive
	})
	if !ready || len(g.log.conf.GetVotersOutgoing()) > 0 {
		return
	}
	if others == 0 {
		g.fallAsleep()
		return
	}
	g.sleep.commit = g.status.Commit
	g.peers(func(id uint64, _ tracker.Progress) {
		g.sendNote(id, note{kind: noteSleep, commit: g.sleep.commit, serial: g.sleep.serial})
	})
}

// fallAsleep ends the ticks. All replicas have the whole log then, so the log is truncated. Memory that a
// sleeping group does not need is released.
func (g *Group) fallAsleep() {
	g.truncate(g.applied)
	g.writePending()
	g.sleep.awake, g.sleep.idle, g.sleep.campaignIn = false, 0, 0
	g.sleep.confirmed = nil
	g.truncator.marks, g.truncator.deleted = nil, g.truncator.bytes
	g.status.Asleep = true
	g.host.setAwake(g, false)
}

// readNote handles a note. It reports whether the group has to be awake.
func (g *Group) readNote(n note) bool {
	g.takeReady() // of earlier messages
	switch n.kind {
	case noteWake:
		g.hearCommitted(storage.EntryID{Term: n.logTerm(), Index: n.commit})
		if g.status.Role == Leader {
			g.appear()
		} else if g.role() == Candidate && g.sleep.campaignIn > 0 {
			g.campaign() // it may have missed the request for its vote
		}
		return true
	case noteGone:
		return g.dismissed(n)
	case noteResigned:
		g.leaderResigned(n)
		return true
	case noteSleep:
		if n.term != g.hard.GetTerm() || n.commit != g.status.Commit || g.soft.Lead != n.from ||
			n.from == uint64(g.replica) || !g.quiet() {
			return true
		}
		if g.sleep.awake {
			g.fallAsleep()
		}
		g.sendNote(n.from, note{kind: noteAsleep, commit: n.commit, serial: n.serial})
		return false
	case noteAsleep:
		g.confirmSleep(n)
		return false
	}
	return false
}

// confirmSleep counts a follower's confirmation. wake changes the serial number, so a confirmation counts
// only if the group was idle since the proposal.
func (g *Group) confirmSleep(n note) {
	if g.role() != Leader || n.serial != g.sleep.serial || n.term != g.hard.GetTerm() ||
		n.commit != g.sleep.commit || n.commit != g.status.Commit || !g.sleep.awake || !g.quiet() {
		return
	}
	for _, id := range g.sleep.confirmed {
		if id == n.from {
			return
		}
	}
	g.sleep.confirmed = append(g.sleep.confirmed, n.from)
	missing := 0
	g.peers(func(id uint64, _ tracker.Progress) {
		missing++
		for _, c := range g.sleep.confirmed {
			if c == id {
				missing--
			}
		}
	})
	if missing == 0 {
		g.fallAsleep()
	}
}

// beforeStep prepares the group for a message that raft gets next.
func (g *Group) beforeStep(m *raftpb.Message) {
	switch m.GetType() {
	case raftpb.MsgPreVote, raftpb.MsgVote:
		// Another replica misses the leader. If the leader's node is gone for this node as well, this replica
		// forgets the leader, so that it can vote. If the node lives and this replica sleeps, it wakes and
		// asks the leader for a heartbeat.
		l := g.status.Leader
		if l == 0 || l == g.replica {
			break
		}
		if !g.host.alive(g.nodeOf(l)) && g.soft.RaftState == raft.StateFollower {
			_ = g.raft.ForgetLeader()
		}
	}
}
