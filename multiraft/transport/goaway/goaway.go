// Package goaway lets a node stop without losing the calls of its peers, as GOAWAY does in HTTP/2.
//
// If a connection closes under a write, the caller cannot know whether the write was executed, and has to fail
// its client's request. The stopping node cannot prevent that alone: a call or its response may always be on the
// wire. So it notifies each peer, which stops sending such calls and responds once those in flight have returned.
// Later calls fail with transport.ErrNotSent, and are retried on another node.
//
// Raft messages and the calls that are safe to repeat continue until the connection closes.
package goaway

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/mesh"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Transport counts the calls in flight to each peer, and sends no more to one that is stopping. It goes below
// the mesh, where it also sees the calls that the peer relays.
type Transport struct {
	mesh.Direct
	peers sync.Map // ids.NodeID → *peer
}

type peer struct {
	mu          sync.Mutex
	incarnation uint64                // guarded by mu: the peer's current process
	stopping    bool                  // guarded by mu: that process has sent its notice
	calls       int                   // guarded by mu: in flight
	drained     []func([]byte, error) // guarded by mu: replies to the peer's notices, called once no call is in flight
}

// New wraps a transport that has not been started.
func New(t mesh.Direct) *Transport { return &Transport{Direct: t} }

// Listen receives notices over the transport that is built on t, so that they may be relayed too.
func (t *Transport) Listen(over transport.Transport) {
	over.Handle(transport.MethodGoAway, t.handle)
	over.OnIncarnation(t.meet)
}

// meet records a peer's process. A relayed message from an earlier process may arrive late, and changes nothing.
func (t *Transport) meet(id ids.NodeID, incarnation uint64) {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if incarnation > p.incarnation {
		p.incarnation, p.stopping = incarnation, false
	}
}

func (t *Transport) peer(id ids.NodeID) *peer {
	p, ok := t.peers.Load(id)
	if !ok {
		p, _ = t.peers.LoadOrStore(id, &peer{})
	}
	return p.(*peer)
}

// mayWrite reports whether calls of a method can have effects that forbid a retry.
func mayWrite(m transport.Method) bool {
	switch m {
	case transport.MethodRange, transport.MethodSteps, transport.MethodForward, transport.MethodPlacement, transport.MethodRelay:
		return true
	}
	return false
}

// Go implements transport.Transport.
func (t *Transport) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	if !mayWrite(m) {
		t.Direct.Go(ctx, to, m, payload, done)
		return
	}
	p := t.peer(to)
	if !p.enter() {
		go done(nil, fmt.Errorf("%w: node %v is stopping", transport.ErrNotSent, to))
		return
	}
	t.Direct.Go(ctx, to, m, payload, func(payload []byte, err error) {
		done(payload, err)
		p.leave()
	})
}

func (p *peer) enter() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.stopping {
		p.calls++
	}
	return !p.stopping
}

func (p *peer) leave() {
	var drained []func([]byte, error)
	p.mu.Lock()
	if p.calls--; p.calls == 0 {
		drained, p.drained = p.drained, nil
	}
	p.mu.Unlock()
	for _, reply := range drained {
		reply(nil, nil)
	}
}

func (t *Transport) handle(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	incarnation, n := binary.Uvarint(payload)
	if n <= 0 {
		reply(nil, status.Error(codes.InvalidArgument, "malformed shutdown notice"))
		return
	}
	p := t.peer(from)
	p.mu.Lock()
	if incarnation == p.incarnation { // a late notice must not shut out the next process
		p.stopping = true
	}
	p.calls++ // so that leave responds if no call is in flight
	p.drained = append(p.drained, reply)
	p.mu.Unlock()
	p.leave()
}

// Notify tells the live peers that this process is stopping, and waits until they have no calls in flight to it
// or ctx ends. It returns those that have not confirmed this.
func Notify(ctx context.Context, t transport.Transport, peers []ids.NodeID, incarnation uint64) (unconfirmed []ids.NodeID) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	notice := binary.AppendUvarint(nil, incarnation)
	for _, id := range peers {
		if !t.Alive(id) {
			continue
		}
		wg.Go(func() {
			if _, err := transport.Call(ctx, t, id, transport.MethodGoAway, notice); err != nil {
				mu.Lock()
				defer mu.Unlock()
				unconfirmed = append(unconfirmed, id)
			}
		})
	}
	wg.Wait()
	return unconfirmed
}
