package grpcnet

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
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

// A Raft stream is pinged only if other frames do not show that both nodes are alive, or that the stream works. No ping
// gets a response here, so the stream must then be closed.
func TestPingsOnlyWhenNeeded(t *testing.T) {
	const timeout = time.Second
	for name, tc := range map[string]struct {
		sends, hears, raft bool
		first              time.Duration
	}{
		"calls in both directions": {true, true, false, 10 * timeout},
		"and Raft messages":        {true, true, true, 2 * timeout / 5},
		"nothing is sent":          {false, true, false, timeout / 5},
		"nothing arrives":          {true, false, false, timeout / 5},
	} {
		p := &peer{t: &Transport{cfg: Config{LivenessTimeout: timeout}}, liveness: liveness.New(timeout, nil).Add(2)}
		l := newLink(p, calls.Raft)
		p.links[calls.Raft].Store(l)
		ctx, cancel := context.WithCancelCause(t.Context())
		l.mu.stream = &stream{cancel: cancel}
		var now, first time.Duration
		for tick := 1; ctx.Err() == nil && now < time.Minute; tick++ {
			if tc.sends {
				p.stats[calls.Calls].sent(1, 1)
			}
			if tc.hears {
				p.noteHeard()
			}
			if tc.raft {
				l.stats.sent(1, 1)
			}
			now += timeout / 5
			if p.checkStreams(int64(now), tick%2 == 0); first == 0 && l.ping.Load() {
				first = now
			}
		}
		if first != tc.first || now < first+timeout*3/4 || now > first+timeout {
			t.Errorf("%s: pinged after %v, want %v; closed after %v", name, first, tc.first, now)
		}
	}
}
