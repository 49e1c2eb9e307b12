package grpcnet

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestStreamIsCheckedAgain: a peer stops accepting a node whose stream is open. The node needs a new handshake after
// the peer disconnects it, and after a long pause of its own.
func TestStreamIsCheckedAgain(t *testing.T) {
	for _, paused := range []bool{false, true} {
		n := newNetwork(transporttest.Limits{})
		var rejects atomic.Bool
		var skipped atomic.Int64
		cfg := n.config(t, 2, 1)
		cfg.CheckPeer = func(ids.NodeID, uint64) error {
			if rejects.Load() {
				return errors.New("declared lost")
			}
			return nil
		}
		a, b := n.join(t, n.config(t, 1, 1)), n.join(t, cfg)
		a.wall = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
		b.Handle(transport.MethodNode, echo)
		startAll(t, a, b)
		callUntil(t, a, 2, transport.MethodNode)
		rejects.Store(true)
		if paused {
			skipped.Store(int64(2 * a.pauseMax()))
		} else {
			b.Disconnect(1)
		}
		if _, err := transport.Call(t.Context(), a, 2, transport.MethodNode, nil); err == nil {
			t.Errorf("paused: %v; the old stream still serves", paused)
		}
	}
}
