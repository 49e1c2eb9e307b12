package multiraft

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// logSize returns the number of entries in a replica's log, and the bytes of those in memory.
func (n *testNode) logSize(r ids.RangeID) (entries uint64, tail int64) {
	n.inspect(r, func(g *Group, _ *machine) {
		first, _ := g.log.FirstIndex()
		entries, tail = g.log.Last()+1-first, g.log.TailBytes()
	})
	return entries, tail
}

// TestLogIsTruncated checks the bounds of the log: under load, after it, and while a follower is down.
func TestLogIsTruncated(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		data := string(make([]byte, 16<<10))
		write := func(n int) {
			for i := range n {
				c.propose(r, fmt.Sprint(i)+data)
				if i%10 == 0 {
					time.Sleep(5 * time.Millisecond)
				}
			}
		}
		const entry = 16<<10 + 64
		write(1000) // 16 MiB
		synctest.Wait()
		for _, n := range c.nodes {
			got, tail := n.logSize(r)
			if got*entry > raftlog.KeepBytes+4<<20 {
				t.Errorf("node %v: %d bytes of log under load", n.id, got*entry)
			}
			if tail > 2*raftlog.TailBytesMax {
				t.Errorf("node %v: %d bytes of log in memory", n.id, tail)
			}
		}
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 3 })
		for _, n := range c.nodes {
			if got, tail := n.logSize(r); got != 0 || tail != 0 {
				t.Errorf("node %v: %d entries of log asleep", n.id, got)
			}
			states, err := n.engine.Ranges()
			if err != nil || states[0].Last != states[0].Truncated.Index {
				t.Errorf("node %v: the engine holds entries from %d to %d: %v", n.id, states[0].Truncated.Index, states[0].Last, err)
			}
		}
		c.nodes[2].crash()
		c.eventually(3*time.Second, "a leader", c.allLed)
		write(1000)
		time.Sleep(2 * time.Second)
		for _, n := range c.nodes[:2] {
			if got, _ := n.logSize(r); got*entry > 1<<20 {
				t.Errorf("node %v: holds %d bytes of log for a dead follower", n.id, got*entry)
			}
		}
		c.nodes[2].restart()
		c.eventually(10*time.Second, "caught up", c.converged)
		c.verify()
	})
}

// slowImports delays the writing of snapshots' tables, so that appends arrive during an installation.
func slowImports(n *testNode) {
	n.disk = func(fs vfs.FS) vfs.FS { return slow(fs, "import", 30*time.Millisecond) }
}

// TestSnapshotCatchesUp stops a node until the log that it lacks is deleted. The ranges are large. The node
// then returns while writes continue.
func TestSnapshotCatchesUp(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWith(t, 3, 8, simnet.Options{Seed: 1, Delay: time.Millisecond}, slowImports)
		defer c.close()
		ballast := make([]byte, 2<<20)
		c.ballast.Store(&ballast)
		c.eventually(5*time.Second, "leaders", c.allLed)
		away := c.nodes[1]
		away.crash()
		c.eventually(5*time.Second, "leaders", c.allLed)
		for i := range 70 {
			for _, r := range c.ranges {
				c.propose(r, fmt.Sprintf("%d-%d", r, i))
			}
			time.Sleep(40 * time.Millisecond)
		}
		away.restart()
		for i := range 40 {
			for _, r := range c.ranges {
				c.propose(r, fmt.Sprintf("%d-b%d", r, i))
			}
			time.Sleep(15 * time.Millisecond)
		}
		c.eventually(20*time.Second, "caught up", c.converged)
		c.verify()
		for _, r := range c.ranges {
			if away.machines[r].restored == 0 {
				t.Errorf("range %d needed no snapshot", r)
			}
		}
		// The data must also be on its disk.
		away.crash()
		away.restart()
		c.eventually(20*time.Second, "back", c.converged)
		c.verify()
	})
}

// TestSnapshotSurvivesFaults crashes sender and receiver at random moments of snapshots.
func TestSnapshotSurvivesFaults(t *testing.T) {
	longtest.Skip(t)
	seed := int64(longtest.NextSeed(t))
	t.Logf("seed %d", seed)
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWith(t, 3, 6,
			simnet.Options{Seed: seed, Delay: 3 * time.Millisecond, Jitter: 5 * time.Millisecond}, slowImports)
		defer c.close()
		ballast := make([]byte, 1<<20)
		c.ballast.Store(&ballast)
		serial := 0
		write := func(n int) {
			for range n {
				for _, r := range c.ranges {
					serial++
					c.propose(r, fmt.Sprint(serial))
				}
				time.Sleep(40 * time.Millisecond)
			}
		}
		c.eventually(5*time.Second, "leaders", c.allLed)
		for range 4 {
			away := c.nodes[c.random.IntN(3)]
			away.crash()
			c.eventually(5*time.Second, "leaders", c.allLed)
			write(45)
			away.restart()
			time.Sleep(time.Duration(c.random.IntN(150)) * time.Millisecond)
			victim := c.nodes[c.random.IntN(3)]
			victim.crash()
			write(c.random.IntN(8))
			victim.restart()
			write(c.random.IntN(20))
		}
		c.eventually(30*time.Second, "leaders", c.allLed)
		c.eventually(30*time.Second, "all the same", c.converged)
		c.verify()
	})
}

// TestSnapshotFollowsWhatIsCommitted: in one turn, a replica learns that an entry is committed and that a
// snapshot has arrived. To apply the entry takes longer than the installation would.
func TestSnapshotFollowsWhatIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		leader := c.leader(r)
		behind := c.nodes[int(leader.id)%3]
		c.propose(r, "a")
		c.eventually(time.Second, "an entry that the follower has, and does not know to be committed", func() bool {
			s, own := leader.host.Group(r).Status(), behind.host.Group(r).Status()
			if s.Applied == s.Last && own.Last == s.Last && own.Commit < s.Last {
				return true
			}
			c.propose(r, "a")
			return false
		})
		last, term := behind.host.Group(r).Status().Last, leader.host.Group(r).Status().Term
		for _, n := range c.nodes {
			if n != behind {
				c.net.Cut(n.id, behind.id)
			}
		}
		c.propose(r, "b")
		c.eventually(time.Second, "an entry that it has not", func() bool { return leader.host.Group(r).Status().Applied > last })

		release := make(chan struct{})
		go behind.inspect(r, func(_ *Group, m *machine) {
			<-release
			m.delay = time.Second
		})
		synctest.Wait()
		heartbeat := &raftpb.Message{
			Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(leader.id)), To: new(uint64(behind.id)),
			Term: &term, Commit: &last,
		}
		behind.host.HandleRaft(leader.id, []*pontoonpb.RaftMessage{
			{RangeId: uint64(r), ToReplica: uint64(behind.id), Message: encodeMessage(heartbeat)},
		})
		outcome := sendSnapshot(t, leader, behind, r, term)
		synctest.Wait()
		close(release)
		if err := <-outcome; err != nil {
			t.Errorf("the snapshot was not taken: %v", err)
		}
		time.Sleep(3 * time.Second)
		behind.inspect(r, func(_ *Group, m *machine) { m.delay = 0 })
		if s, _, err := behind.engine.Range(r); err != nil || s.Applied.Index <= last {
			t.Fatalf("the disk is at index %d: %v", s.Applied.Index, err)
		}
		c.net.HealAll()
		c.eventually(10*time.Second, "caught up", c.converged)
		c.verify()
	})
}

// TestSnapshotThatFailsIsNotAcknowledged: a snapshot fails after Raft has accepted it, for example because
// the disk is full. The leader must not count on the replica. When its node restarts, the replica must have
// its old state.
func TestSnapshotThatFailsIsNotAcknowledged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var has atomic.Uint64 // the index that the replica acknowledges
		c := newClusterWith(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.wrap = func(net transport.Transport) transport.Transport {
				return &tap{net, func(m *raftpb.Message, _ ids.RangeID) {
					if n.id == 1 && m.GetType() == raftpb.MsgAppResp && !m.GetReject() {
						has.Store(max(has.Load(), m.GetIndex()))
					}
				}}
			}
		})
		defer c.close()
		r, behind := c.ranges[0], c.nodes[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		c.leader(r).host.Group(r).TransferLeader(2)
		c.eventually(5*time.Second, "another leader", func() bool { return c.leader(r) == c.nodes[1] && c.converged() })
		leader := c.nodes[1]
		c.net.Cut(2, 1)
		c.net.Cut(3, 1)
		last := behind.host.Group(r).Status().Last
		c.propose(r, "a")
		c.eventually(time.Second, "an entry that it has not", func() bool { return leader.host.Group(r).Status().Applied > last })
		behind.host.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) { return nil, errors.New("no room") }
		err := <-sendSnapshot(t, leader, behind, r, leader.host.Group(r).Status().Term)
		if err == nil || !strings.Contains(err.Error(), "no room") {
			t.Errorf("the outcome was %v", err)
		}
		time.Sleep(time.Second)
		if got := has.Load(); got > last {
			t.Errorf("the replica says that it has entry %d, its log ends at %d", got, last)
		}
		c.net.HealAll()
		behind.crash()
		behind.restart()
		c.propose(r, "b")
		c.eventually(20*time.Second, "caught up", c.converged)
		c.verify()
	})
}

// sendSnapshot sends a node's data of a range to a replica on another node. It returns a channel for the
// outcome.
func sendSnapshot(t *testing.T, from, to *testNode, r ids.RangeID, term uint64) <-chan error {
	x, err := from.engine.NewExport(r)
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	header := snapshot.Header{From: ids.ReplicaID(from.id), To: ids.ReplicaID(to.id), Term: term, State: x.State}
	body, err := header.Encode()
	if err != nil {
		t.Fatal(err)
	}
	call := func(kind snapshot.Kind, body []byte) <-chan error {
		answer := make(chan error, 1)
		to.host.HandleSnapshot(from.id, snapshot.Trailer{Range: r, Session: 1, Kind: kind}.Append(body), func(_ []byte, err error) { answer <- err })
		return answer
	}
	err = <-call(snapshot.Begin, body)
	if err == nil {
		err = x.Send(t.Context(), func(chunk []byte) error { return <-call(snapshot.Chunk, chunk) })
	}
	if err != nil {
		t.Fatal(err)
	}
	return call(snapshot.End, nil)
}

// TestSnapshotIsRefused sends snapshots that must be refused: for a range that is not here, for one that
// overlaps another replica, for another replica id, and for a removed replica.
func TestSnapshotIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		h, term := c.nodes[0].host, uint64(9)
		try := func(state storage.RangeState, to ids.ReplicaID) error {
			header := snapshot.Header{From: 2, To: to, Term: term, State: state}
			body, err := header.Encode()
			if err != nil {
				t.Fatal(err)
			}
			answer := make(chan error, 1)
			h.HandleSnapshot(2, snapshot.Trailer{Range: state.Descriptor.ID, Session: 1, Kind: snapshot.Begin}.Append(body),
				func(_ []byte, err error) { answer <- err })
			err = <-answer
			if err != nil {
				synctest.Wait() // its place becomes free after it was answered
			}
			return err
		}
		state := c.initial(c.ranges[0], 1)
		if err := try(state, 7); err == nil {
			t.Error("a snapshot for another replica was let in")
		}
		other := c.initial(77, 1)
		if err := try(other, 1); err == nil {
			t.Error("a snapshot for an unknown range was let in")
		}
		overlap := *other.Descriptor
		overlap.Span = c.span(c.ranges[0])
		other.Descriptor = &overlap
		h.cfg.AcceptSnapshot = func(storage.RangeState) (StateMachine, error) { return new(machine), nil }
		if err := try(other, 1); err == nil {
			t.Error("a snapshot that overlaps another replica was let in")
		}
		absorber := overlap
		absorber.Generation++
		other.Descriptor = &absorber
		if err := try(other, 1); err == nil {
			t.Error("a snapshot would take another replica's place, and nobody ends that")
		}
		h.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) { return nil, nil }
		if err := try(other, 1); err != nil {
			t.Errorf("a snapshot of the range that absorbed another one: %v", err)
		}
		b := c.nodes[0].engine.NewBatch()
		defer b.Close()
		gone := c.initial(88, 1)
		b.CreateRange(gone)
		b.RemoveRange(88, 1, gone.Descriptor.Span)
		if err := b.Commit(true); err != nil {
			t.Fatal(err)
		}
		if err := try(gone, 1); err == nil {
			t.Error("a snapshot for a removed replica was let in")
		}
		if err := try(gone, 2); err != nil {
			t.Errorf("a snapshot for its successor: %v", err)
		}
		term-- // a deposed leader's snapshot does not abort the one in flight
		if err := try(gone, 2); err == nil {
			t.Error("two snapshots of a range at once")
		}
		// The sender lost the connection and restarts. It may be rejected once, while the first snapshot ends.
		term++
		if try(gone, 2) != nil {
			if err := try(gone, 2); err != nil {
				t.Errorf("a snapshot whose predecessor broke off: %v", err)
			}
		}
		time.Sleep(snapshot.IdleTimeout + time.Second) // the last one is abandoned
		synctest.Wait()
		if err := try(gone, 2); err != nil {
			t.Errorf("an abandoned snapshot still holds its place: %v", err)
		}
	})
}

// TestSnapshotMakesReplica creates a replica on a node that had none, through AcceptSnapshot.
func TestSnapshotMakesReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r, last := c.ranges[0], c.nodes[3]
		c.eventually(5*time.Second, "a leader", c.allLed)
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 4 })
		// The fourth node loses its replica. In a real cluster, the replica could not return with its old id.
		// Here it has never sent a vote or an acknowledgement, and the others do not know of the loss.
		if err := last.host.Remove(r); err != nil {
			t.Fatal(err)
		}
		b := last.engine.NewBatch()
		b.RemoveRange(r, 1, c.span(r)) // the tombstone of an older replica
		if err := b.Commit(true); err != nil {
			t.Fatal(err)
		}
		b.Close()
		last.host.cfg.AcceptSnapshot = func(s storage.RangeState) (StateMachine, error) {
			m := &machine{c: c, node: last, r: r, state: s, mine: make(map[uint64]string)}
			last.machines[r] = m
			return m, nil
		}
		leader := c.nodes[0]
		for _, n := range c.nodes[:3] {
			if n.host.Group(r).Status().Role == Leader {
				leader = n
			}
		}
		leader.machines[r].submit(leader.host.Group(r), "x")
		// The leader believes that replica 4 has its log. The next leader does not know yet.
		time.Sleep(time.Second)
		next := c.nodes[int(leader.id)%3]
		leader.host.Group(r).TransferLeader(ids.ReplicaID(next.id))
		c.eventually(10*time.Second, "a new replica", func() bool {
			g := last.host.Group(r)
			return g != nil && g.Status().Applied > 10
		})
		c.eventually(10*time.Second, "caught up", c.converged)
		c.verify()
	})
}
