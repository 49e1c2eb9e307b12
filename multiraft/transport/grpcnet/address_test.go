package grpcnet

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// onlyByName accepts a peer only if it was dialed by its name, and not at the first attempt.
type onlyByName struct{ named atomic.Int32 }

func (*onlyByName) Greeting(ids.NodeID) []byte           { return nil }
func (*onlyByName) Check(ids.NodeID, []byte, bool) error { return nil }

func (h *onlyByName) CheckDialed(_ ids.NodeID, _ []byte, address string) error {
	if !strings.HasPrefix(address, "localhost:") || h.named.Add(1) == 1 {
		return rejection.Errorf(rejection.Unchecked, "not admitted")
	}
	return nil
}

// TestHandshakeChoosesAddress: two spellings lead to one socket. The transport tries both, without the pause of a refusal.
func TestHandshakeChoosesAddress(t *testing.T) {
	n, handshake := newNetwork(transporttest.Limits{}), &onlyByName{}
	cfg := n.config(t, 1, 1)
	resolve := cfg.Resolve
	cfg.Handshake, cfg.RefusedBackoff = handshake, time.Hour
	cfg.Fallbacks = func(id ids.NodeID) []string {
		address, _ := resolve(id)
		return []string{strings.Replace(address, "127.0.0.1", "localhost", 1)}
	}
	a, b := n.join(t, cfg), n.join(t, n.config(t, 2, 1))
	b.Handle(transport.MethodNode, echo)
	startAll(t, a, b)
	if callUntil(t, a, 2, transport.MethodNode); handshake.named.Load() < 2 {
		t.Error("the connection was used without the handshake's consent")
	}
}
