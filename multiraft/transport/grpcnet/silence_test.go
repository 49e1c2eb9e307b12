package grpcnet

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
)

// TestBlackHoleWhileIdle: two nodes without work get few pings. If the connection becomes silent, that is
// noticed as early as under load, and the stream is given up.
func TestBlackHoleWhileIdle(t *testing.T) {
	longtest.Skip(t)
	n := newNetwork(transporttest.Limits{})
	e := join(t, n.config(t, 2, 1))
	proxy := newProxy(t, n.addrs[2])
	n.addrs[2] = proxy.addr()
	cfg := n.config(t, 1, 1)
	delete(n.addrs, 1) // node 2 does not connect to this one, so all that is heard comes through the proxy
	d := join(t, cfg)
	startAll(t, d, e)
	for end := time.Now().Add(20 * time.Second); !d.Alive(2); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("not connected")
		}
	}
	stats := &d.peer(2).stats[calls.Raft]
	for _, idle := range []time.Duration{3 * time.Second, 300 * time.Millisecond} {
		time.Sleep(idle)
		if !d.Alive(2) {
			t.Fatal("an idle node counts as dead")
		}
		breaks := stats.breaks.Load()
		proxy.stall(true)
		began := time.Now()
		for d.Alive(2) {
			time.Sleep(5 * time.Millisecond)
		}
		dead := time.Since(began)
		for stats.breaks.Load() == breaks && time.Since(began) < 10*time.Second {
			time.Sleep(5 * time.Millisecond)
		}
		given := time.Since(began)
		t.Logf("dead after %v, given up after %v", dead, given)
		if dead > 2*transporttest.LivenessTimeout || given > 3*transporttest.LivenessTimeout {
			t.Errorf("dead after %v, given up after %v", dead, given)
		}
		proxy.stall(false)
		for end := time.Now().Add(20 * time.Second); !d.Alive(2); time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("not alive again")
			}
		}
	}
}
