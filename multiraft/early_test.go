package multiraft

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

const (
	earlyTrip = 20 * time.Millisecond
	// stale begins the data of an entry whose sequencer was deposed before the request began.
	stale = "stale"
)

// earlyTest is a range whose nodes also play placement voters. No disk may ever get a stale entry.
type earlyTest struct {
	*cluster
	r            ids.RangeID
	leader, a, b *testNode
	promised     [6]atomic.Uint64 // by node
	slowSync     [6]atomic.Int64  // by node
	rule         atomic.Pointer[dropRule]
}

func runEarly(t *testing.T, nodes int, seed int64, play func(*earlyTest)) {
	synctest.Test(t, func(t *testing.T) {
		e := new(earlyTest)
		e.cluster = newClusterWith(t, nodes, 1, simnet.Options{Seed: seed, Delay: earlyTrip / 2}, func(n *testNode) {
			n.syncDelay = func() { time.Sleep(time.Duration(e.slowSync[n.id].Load())) }
			n.wrap = func(net transport.Transport) transport.Transport { return lossy{net, n.id, &e.rule} }
			n.adjust = func(cfg *Config) {
				cfg.Vouch = func(replica ids.ReplicaID, term uint64) bool {
					return replica == placementReplica(n) && e.promised[n.id].Load() <= term
				}
				cfg.OnLogWrite = func(_ ids.RangeID, entries []*raftpb.Entry) {
					for _, entry := range entries {
						if bytes.HasPrefix(entry.GetData(), []byte(stale)) {
							t.Errorf("seed %d: node %v stores the unproven entry %q", seed, n.id, entry.GetData())
						}
					}
				}
			}
		})
		defer e.close()
		e.r = e.ranges[0]
		e.settle()
		e.leader = e.cluster.leader(e.r)
		e.a, e.b = e.nodes[int(e.leader.id)%nodes], e.nodes[int(e.leader.id+1)%nodes]
		play(e)
		e.rule.Store(nil)
		e.net.HealAll()
		e.settle()
		e.eventually(10*time.Second, "a commit at the end", func() bool {
			acked := e.acked(e.r, "last")
			if !acked {
				e.propose(e.r, "last") // a transfer of leadership may still be in flight, and drop it
			}
			return acked
		})
		e.settle()
		e.verify()
	})
}

func placementReplica(n *testNode) ids.ReplicaID { return ids.ReplicaID(100 + n.id) }

func stampOf(term uint64, voters ...*testNode) Stamp {
	s := Stamp{Term: term}
	for _, n := range voters {
		s.Voters = append(s.Voters, ids.ReplicaDesc{Node: n.id, Replica: placementReplica(n)})
	}
	return s
}

func (e *earlyTest) settle() {
	e.t.Helper()
	e.eventually(30*time.Second, "a leader and equal logs", func() bool { return e.allLed() && e.converged() })
	time.Sleep(2 * earlyTrip) // the leader gets the last acknowledgements
}

// depose makes all placement voters promise term 2.
func (e *earlyTest) depose() {
	for i := range e.promised {
		e.promised[i].Store(2)
	}
}

func (e *earlyTest) drop(rule dropRule) { e.rule.Store(&rule) }

// onLeader runs fn in one turn of the first leader.
func (e *earlyTest) onLeader(fn func(g *Group)) {
	e.leader.inspect(e.r, func(g *Group, _ *machine) { fn(g) })
	synctest.Wait()
}

// proposeIn proposes an early entry within a turn, and returns the function that ends its proof.
func (e *earlyTest) proposeIn(g *Group, data string, s Stamp) (end func(proven bool)) {
	if _, err := g.ProposeEarly([]byte(data), s, func(f func(bool)) { end = f }); err != nil {
		e.t.Error(err)
		return func(bool) {}
	}
	return end
}

func (e *earlyTest) early(data string, s Stamp) (end func(proven bool)) {
	e.onLeader(func(g *Group) { end = e.proposeIn(g, data, s) })
	return end
}

// onDisk returns the last index of a node's log in its engine.
func (e *earlyTest) onDisk(n *testNode) uint64 {
	s, _, err := n.engine.Range(e.r)
	if err != nil {
		e.t.Fatal(err)
	}
	return max(s.Last, s.Truncated.Index)
}

func (e *earlyTest) status(n *testNode) Status { return n.host.Group(e.r).Status() }

func (e *earlyTest) after(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// TestEarlyEntryTakesOneRoundTrip: the entry commits when its proof arrives. A follower that cannot vouch gets
// all appends afterwards, in order.
func TestEarlyEntryTakesOneRoundTrip(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.drop(func(_, _ ids.NodeID, payload []byte) bool {
			if m, err := decodeMessage(payload); err == nil && m.GetReject() {
				e.t.Error("appends have arrived out of order")
			}
			return false
		})
		before := e.onDisk(e.leader)
		first := e.early("first", stampOf(1, e.a))
		e.propose(e.r, "between")
		e.after(time.Millisecond)
		second := e.early("second", stampOf(1, e.a))
		e.after(earlyTrip - 2*time.Millisecond)
		if l, a, b := e.onDisk(e.leader), e.onDisk(e.a), e.onDisk(e.b); l != before || a != before+3 || b != before {
			e.t.Errorf("before the proof, the logs end at %d, %d and %d; they began at %d", l, a, b, before)
		}
		first(true)
		second(true)
		e.after(3 * time.Millisecond)
		if !e.acked(e.r, "second") {
			e.t.Error("no commit after one round trip")
		}
		if e.after(earlyTrip / 2); e.onDisk(e.b) != before+3 {
			e.t.Error("the follower without a vouch did not get the entries with the proof")
		}
	})
}

// TestStaleEntryReachesNoDisk: both followers reject the entry and its repetitions. When the proof fails, they
// elect a leader at once.
func TestStaleEntryReachesNoDisk(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		term := e.status(e.leader).Term
		end := e.early(stale, stampOf(1, e.a, e.b))
		e.propose(e.r, stale+", because it depends on the entry before")
		e.after(700 * time.Millisecond)
		end(false)
		// The election takes three round trips, but a replica's first tick without a leader can restart it. The bound
		// allows for that, and is still far below the election timeout that the followers would otherwise wait for.
		e.after(10 * earlyTrip)
		if l := e.cluster.leader(e.r); l == nil || e.status(l).Term == term {
			e.t.Error("no new leader within a fifth of an election timeout")
		}
	})
}

// TestLeaderCrashesWithStaleEntry: the leader restarts and wins the next election.
func TestLeaderCrashesWithStaleEntry(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		e.early(stale, stampOf(1, e.a, e.b))
		e.after(earlyTrip)
		e.leader.crash()
		e.leader.restart()
		e.leader.host.Group(e.r).Campaign()
	})
}

// TestLastStampCounts: of five placement voters, follower a has not heard of the new sequencer. Its vouch
// completes the first proof. The second proof already counts it.
func TestLastStampCounts(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.promised[e.b.id].Store(2)
		first, second := e.early("first", stampOf(1, e.a, e.b)), func(bool) {}
		e.onLeader(func(g *Group) { second = e.proposeIn(g, stale, stampOf(1, e.b)) })
		e.after(500 * time.Millisecond)
		first(true)
		second(false)
	})
}

// TestLaterTermProvesNothing: the node has found the new sequencer, whose proofs succeed. They must release
// neither the leader's writes nor the followers'.
func TestLaterTermProvesNothing(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		first := e.early(stale, stampOf(1, e.a, e.b))
		e.onLeader(func(g *Group) {
			if !g.CanVouch(stampOf(1, e.a)) || g.CanVouch(stampOf(2, e.a)) || g.CanVouch(stampOf(1, e.leader)) {
				e.t.Error("CanVouch must need a follower, and the term of the unproven entries")
			}
		})
		second := e.early("second", stampOf(2, e.a, e.b))
		e.after(400 * time.Millisecond)
		second(true)
		e.after(400 * time.Millisecond)
		first(false)
	})
}

// TestSteppingDownIsNotEnough: the leader loses its quorum while the proof is open. Raft would let it win the
// next election with the entry in memory.
func TestSteppingDownIsNotEnough(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		last := e.status(e.leader).Last
		e.early(stale, stampOf(1, e.a, e.b))
		e.drop(func(_, _ ids.NodeID, _ []byte) bool { return true })
		e.eventually(5*time.Second, "the leader steps down", func() bool { return e.status(e.leader).Role != Leader })
		if s := e.status(e.leader); s.Last != last {
			e.t.Errorf("its log ends at %d, expected %d", s.Last, last)
		}
		e.rule.Store(nil)
		e.leader.host.Group(e.r).Campaign()
	})
}

// TestFailedProofEndsTheTerm: a follower has stored the entry, but the leader hears nothing of it. The leader
// must not use that index again in its term.
func TestFailedProofEndsTheTerm(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.drop(func(_, to ids.NodeID, _ []byte) bool { return to == e.leader.id })
		end := e.early("stored by a", stampOf(1, e.a))
		e.after(2 * earlyTrip)
		end(false)
		synctest.Wait()
		e.onLeader(func(g *Group) {
			if _, err := g.Propose([]byte("same index")); err != ErrNotLeader {
				e.t.Errorf("got %v, expected %v", err, ErrNotLeader)
			}
		})
	})
}

// TestReloadDropsUnsentAppends: the proof fails within the turn that has produced the appends.
func TestReloadDropsUnsentAppends(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		e.onLeader(func(g *Group) {
			end := e.proposeIn(g, stale, stampOf(1, e.a))
			g.takeReady()
			end(false)
		})
	})
}

// TestReloadKeepsCommittedEntries: the followers commit an entry that shares a held write with a stale one.
// The leader must not apply it from memory, and gets it back after the reload.
func TestReloadKeepsCommittedEntries(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		var end func(bool)
		var index uint64
		e.onLeader(func(g *Group) {
			index, _ = g.Propose([]byte("committed"))
			end = e.proposeIn(g, stale, stampOf(1, e.a, e.b))
		})
		e.after(300 * time.Millisecond)
		if s := e.status(e.leader); s.Commit != index || s.Applied >= index {
			e.t.Errorf("entry %d should be committed and not applied: %+v", index, s)
		}
		end(false)
	})
}

// TestReloadWaitsForEarlierWrites: an earlier entry is committed, but still waits for the leader's slow disk.
func TestReloadWaitsForEarlierWrites(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		e.depose()
		e.slowSync[e.leader.id].Store(int64(400 * time.Millisecond))
		e.propose(e.r, "occupies the log writer")
		e.after(time.Millisecond)
		e.propose(e.r, "waits for it")
		e.after(2 * earlyTrip)
		applied := e.status(e.leader).Applied
		e.early(stale, stampOf(1, e.a, e.b))(false)
		e.after(200 * time.Millisecond)
		if s := e.status(e.leader); s.Role == Leader || s.Applied != applied {
			e.t.Errorf("it should be a follower that has applied nothing after %d: %+v", applied, s)
		}
		e.slowSync[e.leader.id].Store(0)
	})
}

// TestAcknowledgementIsProof: the proof's own messages are lost. The entry commits, a change of replicas and a
// transfer of leadership behind it succeed, and the late failure changes nothing.
func TestAcknowledgementIsProof(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		end := e.early("early", stampOf(1, e.a))
		e.onLeader(func(g *Group) {
			if _, err := g.ProposeConfChange(&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{
				{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: proto.Uint64(9)},
			}}); err != nil {
				e.t.Error(err)
			}
			g.TransferLeader(ids.ReplicaID(e.b.id))
		})
		e.after(8 * earlyTrip)
		end(false)
		if synctest.Wait(); !e.acked(e.r, "early") || e.cluster.leader(e.r) != e.b || count(e.leader.host.metrics.reloads) > 0 {
			e.t.Errorf("expected a commit and a transfer without a reload: %+v", e.status(e.leader))
		}
	})
}

// TestStampIsANewNote: earlier releases drop notes of unknown kinds, and nothing else.
func TestStampIsANewNote(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		var dropped atomic.Bool
		e.drop(func(_, _ ids.NodeID, b []byte) bool {
			unknown := isNote(b) && b[1] > byte(noteAbsent)
			dropped.CompareAndSwap(false, unknown)
			return unknown
		})
		before := e.onDisk(e.a)
		end := e.early("early", stampOf(1, e.a, e.b))
		if e.after(300 * time.Millisecond); !dropped.Load() || e.onDisk(e.a) != before {
			e.t.Error("an earlier release would have stored the entry")
		}
		end(true)
		e.eventually(time.Second, "a commit after the proof", func() bool { return e.acked(e.r, "early") })
	})
}

// TestAbsentReplicaRejectsStampedAppend: under load every append is stamped, and the leader must still learn
// that the replica needs a snapshot.
func TestAbsentReplicaRejectsStampedAppend(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		var rejected atomic.Bool
		e.drop(func(_, _ ids.NodeID, b []byte) bool {
			m, err := decodeMessage(b)
			rejected.CompareAndSwap(false, err == nil && m.GetReject())
			return false
		})
		m := &raftpb.Message{Type: raftpb.MsgApp.Enum(), From: proto.Uint64(1), To: proto.Uint64(2), Term: proto.Uint64(6)}
		p, _ := e.leader.host.Group(e.r).members.address(uint64(e.a.id), encodeMessageAfter(note{kind: noteStamped}.encode(), m))
		p.msg.RangeId = 77
		for range 2 {
			e.a.host.absentReplicas.answer(e.a.host, e.leader.id, p.msg)
			e.after(time.Second)
		}
		if !rejected.Load() {
			e.t.Error("no rejection")
		}
	})
}

// TestVouches: only the named replica vouches, and only up to the term that it has promised.
func TestVouches(t *testing.T) {
	runEarly(t, 3, 1, func(e *earlyTest) {
		h, id, term := e.a.host, ids.ReplicaID(e.a.id), e.status(e.a).Term
		got := []bool{h.Vouches(e.r, id, term), h.Vouches(e.r, id, term-1), h.Vouches(e.r, id+1, term), h.Vouches(77, id, term)}
		if !slices.Equal(got, []bool{true, false, false, false}) {
			e.t.Errorf("got %v", got)
		}
	})
}
