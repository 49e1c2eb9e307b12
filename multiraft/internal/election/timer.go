// Package election tells a replica that does not lead when to look for its leader and when to campaign. It supplements
// Raft's randomized election timeout, which is too slow for a node whose death is known, and stands still while a group
// sleeps. It is a state machine without I/O, clocks or locks, and counts time in the group's ticks.
package election

import "github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"

const (
	// RetryTicks is the number of ticks without a leader after which a replica that has campaigned campaigns
	// again. It makes attemptsMax attempts. After that, election timeouts decide.
	RetryTicks  = 3
	attemptsMax = 5
	// askTicks is how long an awake follower waits for its leader before it asks for a heartbeat.
	askTicks = quiesce.RestTicks + 2
	// diskWaitMax bounds how long a replica waits for the disks of other voters, in election timeouts.
	diskWaitMax = 3
)

// Timer is the election state of one replica. The zero value is that of a replica that has just started.
type Timer struct {
	silent     int // ticks since the last message from the leader
	campaignIn int // ticks after which the replica campaigns if there is no leader; 0: never
	attempts   int
	diskTicks  int  // ticks for which elections wait for other disks
	deferTicks int  // ticks for which the replica leaves the election to another
	searched   bool // the replica has known a leader, or asked the others for it
}

// Paused counts a tick, and reports whether Raft's clock must skip it. writing says that the replica has log writes in flight.
//
// Writing a vote, or an entry before it, may take longer than an election timeout. Without a pause, all replicas would
// campaign again before any vote is sent, forever. After the write, the pause lasts as long again, because the other
// disks may be as slow, and busy with other groups.
func (t *Timer) Paused(hasLeader, writing bool, electionTicks int) bool {
	switch {
	case hasLeader:
		t.diskTicks = 0
	case writing:
		t.diskTicks = min(t.diskTicks+1, diskWaitMax*electionTicks)
		return true
	case t.diskTicks > 0:
		t.diskTicks--
		return true
	}
	if t.deferTicks == 0 {
		return false
	}
	t.deferTicks--
	return true
}

// TickWithLeader counts a tick of a replica that knows its leader, and reports whether it should ask for a heartbeat.
func (t *Timer) TickWithLeader() (ask bool) {
	t.campaignIn = 0
	t.silent++
	return t.silent >= askTicks && (t.silent-askTicks)%quiesce.RestTicks == 0
}

// TickWithoutLeader counts any other tick, and reports whether the replica should ask the voters for the leader, and
// whether it should campaign. A learner never campaigns, so it keeps asking: nothing else would wake a sleeping leader.
func (t *Timer) TickWithoutLeader(learner bool, electionTicks int) (search, campaign bool) {
	t.silent++
	search = !t.searched || learner && t.silent%electionTicks == 0
	if t.campaignIn > 0 {
		t.campaignIn--
		campaign = t.campaignIn == 0
	}
	return search, campaign
}

// Heard records a message from the leader.
func (t *Timer) Heard() { t.silent = 0 }

// Elected records that the replica knows a leader.
func (t *Timer) Elected() { t.attempts, t.deferTicks, t.searched = 0, 0, true }

// Search records that the replica has asked the voters for the leader.
func (t *Timer) Search() { t.searched = true }

// Searched reports whether the replica has known a leader, or asked for it.
func (t *Timer) Searched() bool { return t.searched }

// Schedule starts a new series of campaigns after so many ticks, or with the next call of Campaigned if that is 0.
func (t *Timer) Schedule(ticks int) { t.attempts, t.campaignIn = 0, ticks }

// Scheduled reports whether a campaign is scheduled.
func (t *Timer) Scheduled() bool { return t.campaignIn > 0 }

// Campaigned records a campaign, and schedules another one in case it fails.
func (t *Timer) Campaigned() {
	t.deferTicks = 0
	if t.attempts++; t.attempts < attemptsMax {
		t.campaignIn = RetryTicks
	}
}

// Admitted records that a campaign has left the host's queue. Its time there does not count.
func (t *Timer) Admitted() {
	if t.campaignIn > 0 {
		t.campaignIn = RetryTicks
	}
}

// Defer leaves the election to another replica for so many ticks. A node that runs thousands of elections falls
// behind. If the other replicas timed out meanwhile, they would split the votes and add to the backlog.
func (t *Timer) Defer(ticks int) { t.deferTicks = ticks }

// Sleep records that the group falls asleep.
func (t *Timer) Sleep() { t.silent, t.campaignIn = 0, 0 }
