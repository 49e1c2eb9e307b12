package multiraft

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// A leader whose disk hangs still sends heartbeats, but cannot commit or apply anything. Its followers
// would wait forever. The ticker needs no disk. It watches the log writer and the workers:
//
//	a write of the log takes an election timeout, and the others commit entries in less than half that time
//	    ──► the node hands over all its leaderships, and repeats this while the write lasts
//	a write of the log takes more than three election timeouts
//	    ──► the same
//	a turn takes an election timeout
//	    ──► other replicas are asked to lead its sleeping groups that wait, or all if no worker is free
//	a write or a turn takes stuckAfter
//	    ──► Stuck returns an error, and the host calls Config.OnStuck
//
// If all disks are slow, another leader is no better, and each election costs more writes: the cluster
// would never commit anything. For the same reason a node whose own write hangs does not take over.
//
// Time is counted in ticks, which stand still while the process does: a paused machine has no slow disk.

// stuckAfter is how long a write of the log, or a turn, may take before the node counts as unusable. Network
// disks may return after half a minute.
const stuckAfter = time.Minute

// handOverSpread is the delay between the transfers of two leaderships away from a stalled node.
const handOverSpread = 200 * time.Microsecond

// activity has the tick in which a goroutine began its current operation, or 0.
type activity struct{ since atomic.Int64 }

func (a *activity) begin(h *Host) { a.since.Store(h.ticks.Load()) }
func (a *activity) end()          { a.since.Store(0) }

// lasts returns how long the activity has been under way.
func (a *activity) lasts(h *Host) time.Duration {
	since := a.since.Load()
	if since == 0 {
		return 0
	}
	return time.Duration(h.ticks.Load()-since) * h.cfg.HeartbeatInterval
}

// stallWatch belongs to the ticker.
type stallWatch struct {
	stalled bool     // the disk does not write the log
	held    bool     // a worker does not finish its turn
	led     []*Group // still to be handed over in this round
	nextAt  int64    // the tick in which the next round begins
	round   int
	told    bool // OnStuck was called
}

// hangs reports whether a write of the log takes longer than an election timeout. Any goroutine may call it.
func (h *Host) hangs() bool { return h.writer.writing.lasts(h) >= h.cfg.ElectionTimeout }

// hangsLong reports whether a write of the log takes so long that another leader is better in any case. A
// group may have nothing to commit that would show how quick the others are.
func (h *Host) hangsLong() bool { return h.writer.writing.lasts(h) > 13*h.cfg.ElectionTimeout/4 }

// Stuck returns an error if an operation has taken more than a minute, and nil otherwise. Any goroutine may
// call it.
func (h *Host) Stuck() error {
	if d := h.writer.writing.lasts(h); d >= stuckAfter {
		return fmt.Errorf("a Raft log write has been stalled for %v", d.Round(time.Second))
	}
	for i := range h.turns {
		if d := h.turns[i].lasts(h); d >= stuckAfter {
			return fmt.Errorf("a Raft worker has been stalled for %v", d.Round(time.Second))
		}
	}
	return nil
}

// watchStalls is called with every tick.
func (h *Host) watchStalls() {
	w := &h.stalls
	if err := h.Stuck(); err != nil && !w.told {
		w.told = true
		if h.cfg.OnStuck != nil {
			h.cfg.OnStuck(err)
		}
	}
	held := 0
	for i := range h.turns {
		if h.turns[i].lasts(h) >= h.cfg.ElectionTimeout {
			held++
		}
	}
	h.noteStalls(h.hangs() && (w.stalled || h.outrun() || h.hangsLong()), held > 0)
	if !w.stalled && !w.held {
		w.led, w.nextAt = nil, 0
		return
	}
	if now := h.ticks.Load(); now >= w.nextAt {
		w.nextAt = now + int64(h.electionTicks)
		w.round++
		w.led = w.led[:0]
		for _, g := range h.all() {
			concerned := w.stalled || held == len(h.turns) || g.inbox.queued()
			if concerned && g.Status().Role == Leader {
				w.led = append(w.led, g)
			}
		}
	}
	n := min(len(w.led), max(1, int(h.cfg.HeartbeatInterval/handOverSpread)))
	for _, g := range w.led[:n] {
		if w.held && g.sender.followersAsleep.Load() {
			h.sendTimeoutNow(g.Status(), g.Descriptor().Replicas, w.round)
		} else if w.stalled {
			g.inbox.enqueue(command{kind: commandYield})
		}
	}
	w.led = w.led[n:]
}

// noteStalls records the present stalls, and logs new ones.
func (h *Host) noteStalls(stalled, held bool) {
	w := &h.stalls
	switch {
	case stalled && !w.stalled:
		h.mention(zap.WarnLevel,
			"Raft log write stalled; transferring leadership away from this node",
			zap.Duration("for", h.writer.writing.lasts(h)))
	case !stalled && w.stalled:
		h.mention(zap.InfoLevel, "Raft log writes resumed")
	}
	if held && !w.held {
		h.mention(zap.WarnLevel, "Raft worker stalled; transferring leadership of its ranges")
	}
	w.stalled, w.held = stalled, held
}

// mention logs in the background, because the ticker must not wait. The log may be a file on the disk that
// hangs.
func (h *Host) mention(level zapcore.Level, msg string, fields ...zap.Field) {
	h.loops.Go(func() { h.log.Log(level, msg, fields...) })
}

// sendTimeoutNow asks another replica to take over from the leader with status s. It needs no turn of the group, which
// may never come. The followers of a sleeping group do not miss heartbeats, but they have its whole log.
func (h *Host) sendTimeoutNow(s Status, replicas []ids.ReplicaDesc, round int) {
	for i := range replicas {
		r := replicas[(round+i)%len(replicas)]
		if r.Replica == s.Replica || r.Learner || r.Leaving || !h.alive(r.Node) {
			continue
		}
		m := &raftpb.Message{
			Type: raftpb.MsgTimeoutNow.Enum(), Term: new(s.Term),
			To: new(uint64(r.Replica)), From: new(uint64(s.Replica)),
		}
		h.cfg.Transport.SendRaft(r.Node, []*pontoonpb.RaftMessage{{
			RangeId: uint64(s.Range), ToReplica: uint64(r.Replica), Message: encodeMessage(m),
		}})
		return
	}
}

// outrun reports whether the others are quicker than this node's disk. That is so if they have committed an
// entry since the current write began, in less than half the time that the write has taken so far. If all
// disks are equally slow, that never happens.
func (h *Host) outrun() bool {
	since, now := h.writer.writing.since.Load(), h.ticks.Load()
	h.awake.Lock()
	defer h.awake.Unlock()
	for g := range h.awake.groups {
		if at := g.pace.at.Load(); at >= since && since > 0 && 2*g.pace.took.Load() < now-since {
			return true
		}
	}
	return false
}

// commitPace measures how many ticks a leader's entries need until they are committed. It watches one entry at a
// time.
type commitPace struct {
	last  uint64 // last index of the log at the last check
	index uint64 // the watched entry, or 0
	from  int64  // the tick in which it was appended

	// The tick of the last commit while this node was still writing for the group, and how many ticks the
	// entry took. The ticker reads them.
	at, took atomic.Int64
}

// observe checks whether the watched entry is committed. writing says that the replica has log writes in flight.
func (p *commitPace) observe(s *Status, writing bool, now int64) {
	appended := s.Last > p.last
	p.last = s.Last
	switch {
	case s.Role != Leader:
		p.index = 0
	case p.index == 0 && appended:
		p.index, p.from = s.Last, now
	case p.index != 0 && s.Commit >= p.index:
		if writing {
			p.took.Store(now - p.from)
			p.at.Store(now)
		}
		p.index = 0
	}
}
