package grpcnet

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestStreamIsCheckedAgain: a peer stops accepting a node whose stream is open. The node needs a new handshake after
// the peer disconnects it.
func TestStreamIsCheckedAgain(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	var rejects atomic.Bool
	cfg := n.config(t, 2, 1)
	cfg.CheckPeer = func(ids.NodeID, uint64) error {
		if rejects.Load() {
			return errors.New("declared lost")
		}
		return nil
	}
	a, b := n.join(t, n.config(t, 1, 1)), n.join(t, cfg)
	b.Handle(transport.MethodNode, echo)
	startAll(t, a, b)
	callUntil(t, a, 2, transport.MethodNode)
	rejects.Store(true)
	b.Disconnect(1)
	if _, err := transport.Call(t.Context(), a, 2, transport.MethodNode, nil); err == nil {
		t.Error("a call on the old stream succeeded")
	}
}

// A busy sender notices the end of its stream late, so it must find no response that is newer than that.
func TestNoResponseAfterDisconnect(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	in := &inbound{t: n.join(t, n.config(t, 1, 1))}
	in.ctx, in.cancel = context.WithCancelCause(t.Context())
	in.queue(outReply{id: 1})
	in.kill("disconnected")
	in.queue(outReply{id: 2})
	if got := in.takeReplies(nil); len(got) != 1 || got[0].id != 1 {
		t.Errorf("the sender finds %v, want only the first response", got)
	}
}
