package identity

import (
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func (m *machine) calls(to *machine, method transport.Method) error {
	_, err := transport.Call(m.w.Context(), m.gate, to.id, method, nil)
	return err
}

// TestGateStopsOpenConnection: n1 learns of n2's removal while it serves a call of n2.
func TestGateStopsOpenConnection(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[1])
		m[1].onCall = func(from ids.NodeID) { m[1].list.remove(from) }
		start(m[1])
		w.expectConnected(m[1:]...)
		if m[2].calls(m[1], transport.MethodNode) == nil {
			w.Error("the removed node gets the response")
		}
		if err := m[2].calls(m[1], transport.MethodNode); !errors.Is(err, transport.ErrNotSent) || !m[2].told.Load() {
			w.Errorf("its next call returns %v; it knows why: %t", err, m[2].told.Load())
		}
		settle()
		for _, member := range []*machine{m[1], m[3]} {
			if m[2].reaches(member) || member.reaches(m[2]) || member.gate.Alive(2) {
				w.Errorf("n%d still works with the removed node", member.id)
			}
		}
		w.expectConnected(m[1], m[3])
	})
}

// TestRefusalEndsWithItsAuthor: the passive process serves only a recovery, and learns of the removal from a greeting.
func TestRefusalEndsWithItsAuthor(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[3])
		m[2].rollBack(0)
		start(m[2])
		w.expect(refused, m[2])
		stop(m[1], m[2])
		start(m[2], m[3])
		w.expect(passive, m[2])
		w.ok(m[3].calls(m[2], transport.MethodRecovery))
		if m[3].calls(m[2], transport.MethodNode) == nil || m[2].guard.Conflicts()[1] != Awaited {
			w.Errorf("the node serves other calls, or does not report its wait: %v", m[2].guard.Conflicts())
		}
		m[3].list.remove(1)
		w.expectConnected(m[2], m[3])
	})
}

// TestRejectingPeerBlocksNoStart: the hellos of a peer keep arriving, although it rejects this node.
func TestRejectingPeerBlocksNoStart(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		stop(m[1])
		w.net.Isolate(3) // the test delivers its hellos
		start(m[1])
		m[1].guard.RejectedBy(3)
		for range 10 {
			w.ok(m[1].guard.Check(3, m[3].guard.Greeting(0), true))
			time.Sleep(time.Second)
		}
		if got := m[1].state(); got != active {
			w.Errorf("n1 is %s", got)
		}
	})
}

// TestListOfPassivePeer: the cluster has continued without the history in which n1 saw a removal.
func TestListOfPassivePeer(t *testing.T) {
	simulate(t, 1, 4, func(w *world, m []*machine) {
		stop(m[3], m[4])
		m[2].rollBack(0)
		stop(m[1])
		m[1].list.remove(4)
		start(m[2:]...)
		settle()
		m[2].guard.Confirm()
		start(m[1])
		w.expect(passive, m[1])
		w.expectConnected(m[2:]...)
	})
}

// TestOldReleaseBehindRelay: no handshake rejects the peer, but it cannot greet. It is accepted once it is upgraded.
func TestOldReleaseBehindRelay(t *testing.T) {
	simulate(t, 1, 3, func(w *world, m []*machine) {
		w.relayed = true
		stop(m[1:]...)
		old := w.net.Join(3, 1, simnet.WithAddress(home, func(ids.NodeID) []string { return []string{home} }))
		w.ok(old.Start())
		start(m[1], m[2])
		w.expectConnected(m[1], m[2])
		if _, err := transport.Call(w.Context(), old, 1, transport.MethodNode, nil); err == nil {
			w.Error("the old release is served")
		}
		w.ok(old.Close())
		start(m[3])
		w.expectConnected(m[1:]...)
	})
}
