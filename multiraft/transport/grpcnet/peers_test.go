package grpcnet

import (
	"errors"
	"runtime/pprof"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestRemovedNodeIsForgotten: nothing of it stays, although callers still name it. If it returns, it learns of its removal.
func TestRemovedNodeIsForgotten(t *testing.T) {
	var removed, down, told atomic.Bool
	n := newNetwork(transporttest.Limits{})
	cfg := n.config(t, 1, 1)
	cfg.Resolve = func(id ids.NodeID) (string, bool) {
		addr, ok := n.resolve(id)
		return addr, ok && !removed.Load()
	}
	cfg.CheckPeer = func(ids.NodeID, uint64) error {
		if removed.Load() && down.Load() { // a rejection of its last dial would keep the record for a minute
			return rejection.Errorf(rejection.Removed, "removed")
		}
		return nil
	}
	a, b := join(t, cfg), join(t, n.config(t, 2, 1))
	a.OnDown(func(ids.NodeID) { down.Store(true) })
	b.Handle(transport.MethodSnapshot, echo)
	startAll(t, a, b)
	until(t, "both are alive", func() bool { return a.Alive(2) && b.Alive(1) })
	callUntil(t, a, 2, transport.MethodPing)
	callUntil(t, a, 2, transport.MethodSnapshot)

	removed.Store(true)
	_ = b.Close()
	until(t, "it is down and forgotten", func() bool { return down.Load() && a.lookup(2) == nil })
	_, err := transport.Call(t.Context(), a, 2, transport.MethodPing, nil)
	if !errors.Is(err, transport.ErrNotSent) || a.Alive(2) || a.SendRaft(2, someRaft(1, 1)) {
		t.Errorf("it seems reachable; a call returns %v", err)
	}
	a.Disconnect(2)
	if a.lookup(2) != nil || a.metrics.etcd.roundTrips.DeleteLabelValues(ids.NodeID(2).String()) {
		t.Error("it has a record or a metric series")
	}
	until(t, "its links have stopped", func() bool {
		var stacks strings.Builder
		return pprof.Lookup("goroutine").WriteTo(&stacks, 1) == nil && !strings.Contains(stacks.String(), "(*link).run")
	})

	cfg = n.config(t, 2, 2)
	cfg.OnRejected = func(_ ids.NodeID, err error) { told.Store(rejection.Is(err, rejection.Removed)) }
	b = join(t, cfg)
	startAll(t, b)
	until(t, "it learns of its removal", func() bool { return !b.Alive(1) && told.Load() })
	_ = b.Close()
	until(t, "it is forgotten again", func() bool {
		p := a.lookup(2)
		if p != nil {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.mu.refusalAt = time.Now().Add(-refusalLogEvery)
		}
		return p == nil
	})
}

// TestNodeWithoutAddressKeepsStreams: a node that has just joined may be silent for a while before its address is known.
func TestNodeWithoutAddressKeepsStreams(t *testing.T) {
	var known atomic.Bool
	n := newNetwork(transporttest.Limits{})
	cfg := n.config(t, 1, 1)
	cfg.Resolve = func(id ids.NodeID) (string, bool) {
		addr, ok := n.resolve(id)
		return addr, ok && known.Load()
	}
	a, b := join(t, cfg), join(t, n.config(t, 2, 1))
	startAll(t, a, b)
	callUntil(t, b, 1, transport.MethodPing)
	p := a.peer(2)
	p.liveness.Exited()
	if a.forgetIfRemoved(p); a.lookup(2) != p {
		t.Error("it was forgotten")
	}
	known.Store(true)
	callUntil(t, a, 2, transport.MethodPing)
}
