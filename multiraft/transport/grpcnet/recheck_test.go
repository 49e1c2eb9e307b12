package grpcnet

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestStreamIsCheckedAgain: a peer stops accepting a node whose stream is open. The node needs a new handshake after
// the peer disconnects it, and after a long pause of its own. A step of its wall clock is no pause.
func TestStreamIsCheckedAgain(t *testing.T) {
	for _, event := range []string{"disconnect", "pause", "step"} {
		n := newNetwork(transporttest.Limits{})
		var rejects atomic.Bool
		var skipped atomic.Int64
		own, cfg := n.config(t, 1, 1), n.config(t, 2, 1)
		own.Version, cfg.Version = "one", "another"
		cfg.CheckPeer = func(ids.NodeID, uint64) error {
			if rejects.Load() {
				return errors.New("declared lost")
			}
			return nil
		}
		a, b := n.join(t, own), n.join(t, cfg)
		a.wall = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
		boot := clock.NewVirtual(1, time.Hour)
		a.boot = boot
		b.Handle(transport.MethodNode, echo)
		startAll(t, a, b)
		callUntil(t, a, 2, transport.MethodNode)
		rejects.Store(true)
		switch event {
		case "disconnect":
			b.Disconnect(1)
		case "pause":
			boot.Jump(2 * a.pauseMax())
		default:
			skipped.Store(int64(2 * a.pauseMax()))
		}
		if _, err := transport.Call(t.Context(), a, 2, transport.MethodNode, nil); (err == nil) != (event == "step") {
			t.Errorf("a call on the old stream after a %s: error %v", event, err)
		}
	}
}

// TestStepCountsWithoutProtocol: a peer without a protocol number may never disconnect a node, so a step of the
// wall clock counts as a pause.
func TestStepCountsWithoutProtocol(t *testing.T) {
	a, s := join(t, newNetwork(transporttest.Limits{}).config(t, 1, 1)), &stream{}
	before := a.pausedFor(s)
	a.wall = func() time.Time { return time.Now().Add(time.Hour) }
	if paused := a.pausedFor(s) - before; paused <= a.pauseMax() {
		t.Errorf("a step of an hour counts as %v", paused)
	}
}
