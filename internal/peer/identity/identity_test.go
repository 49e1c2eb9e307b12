package identity

import (
	"errors"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
)

var seeds = flag.Uint64("identity.seeds", 4, "seeds of the randomized tests")

func eachSeed(t *testing.T, members int, test func(w *world, m []*machine)) {
	for seed := range longtest.Seeds(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { simulate(t, seed, members, test) })
	}
}

// churn crashes, restarts and partitions the machines at random while they write, and then heals everything.
func (w *world) churn(machines []*machine) {
	pick := func() *machine { return machines[w.rng.IntN(len(machines))] }
	for range 80 {
		switch m, action := pick(), w.rng.IntN(10); {
		case m.process == nil:
			start(m)
		case m.fatal.Load() != nil:
			w.Fatalf("n%d is %s", m.id, m.state())
		case action < 3:
			m.crash(50 * w.rng.IntN(3))
		case action == 3:
			w.net.Cut(m.id, pick().id)
		case action == 4:
			w.net.HealAll()
		case action == 5 && m.state() == active:
			m.guard.Confirm()
		default:
			m.write(w.rng.IntN(2))
		}
		time.Sleep(time.Millisecond << w.rng.IntN(11))
	}
	w.net.HealAll()
	for _, m := range machines {
		if m.process == nil {
			start(m)
		}
	}
}

// TestModel: no crash leads to a refusal, and after any history of crashes, the loss of a single write does.
//
//longtest:search -identity.seeds=100
func TestModel(t *testing.T) {
	eachSeed(t, 4, func(w *world, m []*machine) {
		if w.relayed = w.rng.IntN(3) == 0; w.relayed {
			stop(m[1:]...)
		}
		w.churn(m[1:])
		w.expectConnected(m[1:]...)
		m[1].rollBack(w.rng.IntN(2))
		stop(m[2:]...) // they have synced nothing since
		start(m[2:]...)
		start(m[1])
		w.expect(refused, m[1])
		w.expectConnected(m[2:]...)
		if got := m[2].guard.Conflicts()[1]; got != PeerBehind {
			w.Errorf("a peer reports conflict %v", got)
		}
	})
}

// TestDrill: copies that an operator has admitted run for a while on their own, and then reach the originals, which keep
// restarting. Their marks contradict the originals, and count for nothing.
//
//longtest:search -identity.seeds=100
func TestDrill(t *testing.T) {
	eachSeed(t, 3, func(w *world, m []*machine) {
		copies := []*machine{m[1].clone(false), m[2].clone(false), m[3].clone(false)}
		for _, c := range copies {
			c.looks = []string{c.site}
			start(c)
			m[c.id].write(0)
		}
		w.expectConnected(copies...)
		for range 10 {
			restarted := m[1+w.rng.IntN(3)]
			stop(restarted)
			start(restarted)
			for _, c := range copies {
				if c.id != restarted.id && restarted.guard.Check(c.id, c.guard.Greeting(restarted.id), false) == nil {
					w.Fatalf("n%d accepts the copy of n%d", restarted.id, c.id)
				}
			}
			time.Sleep(time.Millisecond << w.rng.IntN(11))
		}
		w.expectConnected(m[1:]...)
	})
}

// TestCopyOfIdleMember: the copy has everything that the original has, so only the original's response tells them apart.
//
//longtest:search -identity.seeds=100
func TestCopyOfIdleMember(t *testing.T) {
	eachSeed(t, 3, func(w *world, m []*machine) {
		c := m[1].clone(w.rng.IntN(2) == 0)
		if w.rng.IntN(2) == 0 { // the peers meet the copy first
			stop(m[2:]...)
			start(c, m[2], m[3])
		} else {
			start(c)
		}
		w.expect(refused, c)
		w.expectConnected(m[1:]...)
	})
}

// TestRefusalLasts: only n1 and n2 had a write. If n3 could readmit n2, the two would outvote n1.
func TestRefusalLasts(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[3])
		sameInstant := m[1].snapshot(100)
		m[2].rollBack(0)
		start(m[3], m[2])
		w.expect(refused, m[2])
		stop(m[1], m[2])
		start(m[2])
		time.Sleep(refuserTimeouts * time.Second)
		w.expect(passive, m[2])

		stop(m[2], m[3])
		m[1].disk = sameInstant
		start(m[1], m[2])
		w.expectConnected(m[1], m[2])
	})
}

// TestWaitsForSlowPeer: a peer that was down welcomes the old disk long before the only one that knows better responds.
func TestWaitsForSlowPeer(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		w.relayed = true
		stop(m[1:]...)
		start(m[1], m[2])
		settle()
		m[2].rollBack(0)
		w.net.SetDelay(1, 2, 800*time.Millisecond, 0)
		start(m[3], m[2])
		w.expect(refused, m[2])
	})
}

// TestPeersWithoutAddresses: a node can dial none of its peers, which have joined or moved while it was down.
func TestPeersWithoutAddresses(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[1])
		m[1].looks = nil
		start(m[1])
		w.expect(active, m[1])
	})
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[3])
		m[1].rollBack(0)
		m[1].looks = nil
		start(m[1])
		settle()
		start(m[3]) // it welcomes the old disk
		w.expect(passive, m[1])
	})
}

// TestCopyMeetsReturningPeer: n3 was down while n1 and n2 were copied, so it cannot tell by its memory which is which.
func TestCopyMeetsReturningPeer(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[3])
		copies := []*machine{m[1].clone(false), m[2].clone(false)}
		for _, c := range copies {
			c.looks = []string{c.site}
			start(c)
		}
		w.expectConnected(copies...)
		m[3].beforeStart = func(g *Guard) { w.ok(g.Check(1, copies[0].guard.Greeting(3), false)) }
		start(m[3])
		w.expectConnected(m[1:]...)

		m[2].write(0)
		settle()
		if m[1].guard.Check(2, copies[1].guard.Greeting(1), true) == nil { // as through a stale DNS record
			w.Error("n1 accepts the copy of n2")
		}
		w.expectConnected(m[1:]...)
	})
}

// TestCrashLoop: an old copy gains nothing from starts and writes of its own.
func TestCrashLoop(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		m[1].rollBack(0)
		w.net.Isolate(1)
		for range startsKept + 1 {
			start(m[1])
			m[1].awaitSettled()
			m[1].write(0)
			stop(m[1])
		}
		w.net.HealAll()
		start(m[1])
		w.expect(refused, m[1])
	})
}

// TestLongAbsence: a peer remembers a start that has left the history.
func TestLongAbsence(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[3])
		for range startsKept + 1 {
			stop(m[1])
			start(m[1])
			m[1].awaitSettled()
		}
		start(m[3])
		w.expectConnected(m[1:]...)
	})
}

// TestFork: n2 and n3 have continued without the write that n1 has. n3 would overwrite it.
func TestFork(t *testing.T) {
	for _, confirmed := range []bool{false, true} {
		simulate(t, 1, 3, func(w *world, m []*machine) {
			stop(m[3])
			m[2].rollBack(0)
			stop(m[1])
			start(m[2], m[3])
			if w.expectConnected(m[2], m[3]); confirmed {
				m[2].guard.Confirm()
			}
			if start(m[1]); !confirmed {
				w.expect(refusedLate, m[2])
				w.expectConnected(m[1], m[3])
				return
			}
			w.expectConnected(m[2], m[3])
			w.expect(passive, m[1])
			if a, b := m[1].guard.Conflicts()[2], m[2].guard.Conflicts()[1]; a != Forked || b != SelfBehind {
				w.Errorf("the two sides report the conflicts %v and %v", a, b)
			}
			_, err := transport.Call(w.Context(), m[3].gate, 1, transport.MethodNode, nil)
			if !errors.Is(err, transport.ErrNotSent) || m[3].reaches(m[1]) || m[1].reaches(m[3]) || m[3].gate.Alive(1) {
				w.Errorf("a passive process takes part; a call to it returns %v", err)
			}
		})
	}
}

// TestMove: a copy at a new address needs enough voters to leave its original no quorum, and then is the member.
func TestMove(t *testing.T) {
	simulate(t, 1, 4, func(w *world, m []*machine) {
		stop(m[1], m[2])
		c := m[1].clone(true)
		m[3].met.Store(0)
		start(c)
		w.expect(passive, c)
		early := m[3].met.Load()
		start(m[2])
		if w.expect(active, c); early != 0 || m[3].met.Load() != 2 {
			w.Errorf("a peer has met %d of the two new processes, %d of them while passive", m[3].met.Load(), early)
		}
		start(m[1])
		w.expect(refused, m[1])
		w.expect(active, c)
	})
}

// TestListedMove: after a member update, one peer is enough.
func TestListedMove(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[1], m[2])
		c := m[1].clone(true)
		w.listed.Store(c.site+".example", true)
		start(c)
		w.expect(active, c)
	})
}

// TestNewNames: new URLs for the same sockets need no admission, even while a member is down.
//
//longtest:search -identity.seeds=100
func TestNewNames(t *testing.T) {
	eachSeed(t, 3, func(w *world, m []*machine) {
		stop(m[1:]...)
		m[1].moved, m[2].moved = true, w.rng.IntN(2) == 0
		start(m[1], m[2])
		w.expectConnected(m[1], m[2])
	})
}

// TestFlagsAdmitNoCopy: a minority finds a copy at an address from its flags. The two would form a second quorum.
func TestFlagsAdmitNoCopy(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[1:]...)
		c := m[1].clone(true)
		m[3].looks = []string{home, c.site}
		start(c, m[3])
		w.expect(passive, c)
	})
}

func TestCopiesDoNotAdmitOneAnother(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		copies := []*machine{m[1].clone(true), m[2].clone(true), m[3].clone(true)}
		for _, c := range copies {
			c.looks = []string{c.site}
			start(c)
		}
		w.expect(passive, copies...)
	})
}

// TestCost: the check adds no sync, and its own writes cause no further announcements.
func TestCost(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		m[1].syncs.Store(0)
		m[2].syncs.Store(0)
		for range 100 {
			m[1].write(0)
			time.Sleep(30 * time.Millisecond)
		}
		settle()
		if writer, peer := m[1].syncs.Load(), m[2].syncs.Load(); writer != 100 || peer != 0 {
			w.Errorf("100 writes took %d syncs, and %d on a peer", writer, peer)
		}
		for _, idle := range m[1:] {
			if due := idle.guard.due(time.Now(), true); len(due) > 0 {
				w.Errorf("idle n%d still calls %v", idle.id, due)
			}
		}
	})
}

// Two nodes need one call per interval, and each learns of the other's write within an interval and a round trip,
// whichever of them stops writing.
func TestOneCallPerPair(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		const pairs, roundTrip = 3, 45 * time.Millisecond
		var checks sync.WaitGroup
		defer checks.Wait()
		write := func(writer *machine) {
			writer.write(0)
			writer.guard.mu.Lock()
			mark := writer.guard.markLocked()
			writer.guard.mu.Unlock()
			checks.Go(func() {
				time.Sleep(interval + roundTrip)
				for _, peer := range m[1:] {
					peer.guard.mu.Lock()
					if peer != writer && !reaches(peer.guard.mu.memory.Marks[uint64(writer.id)], mark) {
						w.Errorf("n%d has not heard of a write of n%d", peer.id, writer.id)
					}
					peer.guard.mu.Unlock()
				}
			})
		}
		w.calls.Store(0)
		begun := time.Now()
		for i := range 150 {
			write(m[1+i%3])
			time.Sleep(interval / 10)
		}
		if calls, intervals := w.calls.Load(), int64(time.Since(begun)/interval); calls > pairs*(intervals+3) {
			w.Errorf("%d calls in %d intervals", calls, intervals)
		}
		for range 100 {
			write(m[1+w.rng.IntN(3)])
			time.Sleep(time.Duration(w.rng.Int64N(int64(interval))))
		}
	})
}

// TestUpgrade: until a node enforces the check, it accepts an old disk and a release without marks, and holds neither
// against the peer later.
func TestUpgrade(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		for _, each := range m[1:] {
			w.ok(Reset(engineOf(each.engines[0])))
			stop(each)
		}
		start(m[1:]...)
		settle()
		m[1].rollBack(0)
		w.ok(m[2].guard.Check(1, nil, false))
		start(m[1])
		w.expectConnected(m[1:]...)
		for _, each := range m[1:] {
			each.guard.Enforce()
		}
		settle()
		stop(m[1])
		if m[2].guard.Check(1, nil, false) == nil {
			w.Error("a release without marks is still accepted")
		}
		start(m[1])
		w.expectConnected(m[1:]...)
	})
}
