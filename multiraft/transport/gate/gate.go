// Package gate applies the identity check to the traffic of a transport. It connects Pontoon's own packages, and is of no
// use to other programs.
package gate

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Network is a transport with its life cycle.
type Network interface {
	transport.Transport
	Start() error
	Close() error
}

type gate struct {
	net   Network
	guard *identity.Guard
}

var _ transport.Handshake = (*identity.Guard)(nil)

// Wrap returns a transport that carries nothing while this process is passive, and nothing to or from a peer that is separated
// or has a conflict. The handshake alone cannot ensure that: messages may be relayed, and connections outlive removals.
//
// net must not have been started. The result starts and closes both it and the guard.
func Wrap(net Network, guard *identity.Guard) Network {
	guard.Attach(greeter{net})
	net.Handle(transport.MethodGreet, guard.HandleGreeting)
	return &gate{net, guard}
}

// greeter implements identity.Network.
type greeter struct{ Network }

func (g greeter) Greet(ctx context.Context, to ids.NodeID, greeting []byte, done func([]byte, error)) {
	g.Go(ctx, to, transport.MethodGreet, greeting, done)
}

func (t *gate) Start() error                             { return t.guard.Start() }
func (t *gate) Close() error                             { return t.guard.Close() }
func (t *gate) Alive(id ids.NodeID) bool                 { return t.guard.Alive(id) }
func (t *gate) OnDown(f func(ids.NodeID))                { t.guard.OnDown(f) }
func (t *gate) OnIncarnation(f func(ids.NodeID, uint64)) { t.guard.OnIncarnation(f) }
func (t *gate) Pace() *pace.Meter                        { return t.net.Pace() }

func (t *gate) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	return t.guard.Passes(to) && t.net.SendRaft(to, msgs)
}

func (t *gate) HandleRaft(h transport.RaftHandler) {
	t.net.HandleRaft(func(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
		if t.guard.Passes(from) {
			h(from, msgs)
		} else {
			_ = t.guard.Reject(from) // its next handshake tells a separated peer why
		}
	})
}

var errNotSent = fmt.Errorf("%w: a node has not passed the identity check", transport.ErrNotSent)

func (t *gate) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	if !t.passesCall(to, m) {
		go done(nil, errNotSent)
		return
	}
	t.net.Go(ctx, to, m, payload, func(response []byte, err error) {
		if t.guard.NoteRejection(to, err) {
			err = errNotSent // no handler has seen the call
		}
		done(response, err)
	})
}

func (t *gate) Handle(m transport.Method, h transport.Handler) {
	t.net.Handle(m, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		if !t.passesCall(from, m) {
			reply(nil, t.guard.Reject(from))
			return
		}
		h(from, payload, func(response []byte, err error) {
			if t.guard.Separated(from) { // it would acknowledge a write after its removal
				response, err = nil, &ids.AmbiguousError{Reason: "the caller is no longer a member"}
			}
			reply(response, err)
		})
	})
}

func (t *gate) passesCall(id ids.NodeID, m transport.Method) bool {
	return t.guard.Passes(id) || m == transport.MethodRecovery && t.guard.PassesRecovery(id)
}
