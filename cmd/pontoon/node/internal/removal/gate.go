package removal

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/mesh"
	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// Gate is a transport that exchanges nothing with the other side of a split brain. The handshake is not enough: a
// connection outlives a recovery if its peer was only paused. That peer would take the recovered sequencer and catalog
// for its own.
type Gate struct {
	mesh.Direct
	separated func(ids.NodeID) bool
	reject    func(ids.NodeID) error
	rejected  func(by ids.NodeID, err error)
}

// NewGate wraps a transport that has not been started. separated reports whether a disaster recovery, a disputed
// removal or an exclusion has separated a peer from this node, and reject returns the error for such a peer's calls.
// rejected is called when a peer returns such an error. None of them may block.
func NewGate(
	t mesh.Direct, separated func(ids.NodeID) bool, reject func(ids.NodeID) error, rejected func(ids.NodeID, error),
) *Gate {
	g := &Gate{t, separated, reject, rejected}
	g.Handle(transport.MethodPing, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) { reply(nil, nil) })
	return g
}

// Handle implements transport.Transport.
func (g *Gate) Handle(m transport.Method, h transport.Handler) {
	if _, ok := g.Direct.(optional.Disconnecter); !ok {
		h = g.withholdLateResponses(h)
	}
	g.Direct.Handle(m, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		if g.separated(from) {
			reply(nil, rejection.Status(codes.Unavailable, g.reject(from)))
			disconnect(g.Direct, from)
			return
		}
		h(from, payload, reply)
	})
}

// withholdLateResponses fails the calls whose callers were separated meanwhile. It costs an allocation per call, so it is
// only for transports that cannot disconnect.
func (g *Gate) withholdLateResponses(h transport.Handler) transport.Handler {
	return func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		h(from, payload, func(response []byte, err error) {
			if g.separated(from) {
				response, err = nil, &ids.AmbiguousError{Reason: "the caller is no longer a member"}
			}
			reply(response, err)
		})
	}
}

// HandleRaft implements transport.Transport.
func (g *Gate) HandleRaft(h transport.RaftHandler) {
	g.Direct.HandleRaft(func(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
		if g.separated(from) {
			disconnect(g.Direct, from)
			return
		}
		h(from, msgs)
	})
}

// disconnect ends a peer's connections if the transport can. A peer of an earlier release would otherwise consider
// this node alive, and elect no new leaders for its ranges.
func disconnect(net transport.Transport, peer ids.NodeID) {
	if t, ok := net.(optional.Disconnecter); ok {
		t.Disconnect(peer)
	}
}

// SendRaft implements transport.Transport.
func (g *Gate) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	return !g.separated(to) && g.Direct.SendRaft(to, msgs)
}

// Alive implements transport.Transport.
func (g *Gate) Alive(n ids.NodeID) bool { return !g.separated(n) && g.Direct.Alive(n) }

// Go implements transport.Transport. Pings always pass: their responses tell a node that it is fenced.
func (g *Gate) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	switch {
	case m == transport.MethodPing:
		g.Direct.Go(ctx, to, m, payload, func(payload []byte, err error) {
			if rejection.Is(err, rejection.Fenced) {
				g.rejected(to, err)
			}
			done(payload, err)
		})
	case g.separated(to):
		go done(nil, fmt.Errorf("%w: node %v is on the other side of a split", transport.ErrNotSent, to))
	default:
		g.Direct.Go(ctx, to, m, payload, done)
	}
}
