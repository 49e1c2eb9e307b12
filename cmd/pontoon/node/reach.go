package node

// This file finds out whether a peer reaches this process at a URL, over a new connection.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/listener"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// dialTimeout is the transport's limit for a connection, so a slower address would be of no use.
	dialTimeout = 2 * time.Second
	// dialsMax limits the addresses that a node dials for its peers at once.
	dialsMax = 16
)

var (
	errNoPeer   = errors.New("no peer has tried it yet")
	errOldPeers = errors.New("the running peers are of release 0.6.0, and cannot check an address")
)

// prober is both ends of transport.MethodDialBack. It also wraps the handshake, to see when a peer connects.
type prober struct {
	*identity.Guard
	n       *Node
	process uint64 // tells this process from a copy with the same IDs
	dials   atomic.Int32

	awaited   atomic.Uint64 // the peer whose connections signal connected
	connected chan struct{}
}

var _ transport.Handshake = (*prober)(nil)

func newProber(n *Node) *prober {
	return &prober{Guard: n.guard, n: n, process: max(rand.Uint64(), 1), connected: make(chan struct{}, 1)}
}

// livePeers returns the reachable peers in random order, so that no single one decides on an address.
func (p *prober) livePeers() []ids.NodeID {
	peers := slices.DeleteFunc(p.n.peers.ids(), func(id ids.NodeID) bool { return id == p.n.id.Node || !p.n.net.Alive(id) })
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	return peers
}

// ask has a peer dial a URL. failure says why that did not lead to this process, and err why no peer has tried.
func (p *prober) ask(ctx context.Context, url string) (failure, err error) {
	err = errNoPeer
	for _, peer := range p.livePeers() {
		attempt, cancel := context.WithTimeout(ctx, 2*dialTimeout+p.n.cfg.ElectionTimeout)
		response, callErr := transport.Call(attempt, p.n.net, peer, transport.MethodDialBack, []byte(url))
		cancel()
		switch name := p.n.nameOf(peer); {
		case status.Code(callErr) == codes.Unimplemented:
			err = errOldPeers
		case status.Code(callErr) == codes.FailedPrecondition:
			return fmt.Errorf("%s failed to connect: %s", name, status.Convert(callErr).Message()), nil
		case callErr != nil:
		case len(response) != 8 || binary.BigEndian.Uint64(response) != p.process:
			return fmt.Errorf("%s found another node or a copy of this one there", name), nil
		default:
			return nil, nil
		}
	}
	return nil, err
}

// handle dials the URL in a peer's call, and responds with the process that listens there.
func (p *prober) handle(from ids.NodeID, url []byte, reply func([]byte, error)) {
	started := p.dials.Add(1) <= dialsMax && p.n.support.Run(func(ctx context.Context) {
		defer p.dials.Add(-1)
		if process, err := p.dial(ctx, from, string(url)); err != nil {
			reply(nil, status.Error(codes.FailedPrecondition, status.Convert(err).Message()))
		} else {
			reply(binary.BigEndian.AppendUint64(nil, process), nil)
		}
	})
	if !started {
		p.dials.Add(-1)
		reply(nil, status.Error(codes.Unavailable, "pontoon: the node is busy or stopping"))
	}
}

// dial uses TLS as the transport does: first as the URL says, and then as this node's own listener does.
func (p *prober) dial(ctx context.Context, member ids.NodeID, url string) (process uint64, err error) {
	d := p.n.cfg.dialer()
	identify := func(addr string) (uint64, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		m, err := d.Introduce(ctx, addr, &pontoonpb.IntroduceRequest{Member: uint64(member), Identify: true})
		return m.GetProcess(), err
	}
	process, err = identify(url)
	d.Secure = slices.ContainsFunc(p.n.cfg.ListenPeerURLs, listener.Secure)
	if host, secure := listener.ParsePeer(url, false); err != nil && secure != d.Secure {
		if process, err := identify(host); err == nil {
			return process, nil
		}
	}
	return process, err
}

// Check implements transport.Handshake.
func (p *prober) Check(from ids.NodeID, greeting []byte, dialed bool) error {
	err := p.Guard.Check(from, greeting, dialed)
	if err == nil && !dialed && p.awaited.Load() == uint64(from) {
		signal(p.connected)
	}
	return err
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// checkWithOldPeer is check for peers of 0.6.0, which dial only the addresses that they know. Until this process is
// registered, they take those from gossip, so they can be made to try one. It returns an error unless the peer ends up
// connected, at a new URL or an old one: registration would end the only way to tell it about another.
func (r *registrar) checkWithOldPeer(ctx context.Context, pending []string) (err error) {
	peers := r.prober.livePeers()
	if len(peers) == 0 {
		return errNoPeer
	}
	peer, reached := peers[0], false
	defer func() {
		urls, _ := r.change.choose(r.listedURLs())
		if r.n.address.set(urls); err != nil { // the quorum may need the peer to connect at the old URLs first
			clock.Sleep(ctx, dialTimeout)
		}
	}()
	for _, url := range pending {
		failure, err := r.prober.reconnect(ctx, peer, []string{url})
		if err != nil {
			return err
		}
		r.noteCheck(url, failure)
		reached = reached || failure == nil
	}
	if reached {
		return nil
	}
	failure, err := r.prober.reconnect(ctx, peer, r.listedURLs())
	return errors.Join(failure, err)
}

// reconnect makes a peer look for this node only at the given URLs, and closes its connections. The results are as for ask.
func (p *prober) reconnect(ctx context.Context, peer ids.NodeID, urls []string) (failure, err error) {
	n := p.n
	n.address.set(urls)
	if err := n.gossip.Tell(peer, gossiper{n}.notice()); err != nil {
		return nil, err
	}
	attempt, cancel := context.WithTimeout(ctx, registrationTimeout)
	defer cancel()
	l, err := n.peers.Refresh(attempt)
	if err != nil {
		return nil, err
	}
	if m, _ := n.gossip.Member(peer); l.Node(peer).Incarnation < m.Incarnation { // it also dials the addresses in its flags
		return nil, fmt.Errorf("%s has to register before it can check the new address", n.nameOf(peer))
	}
	if !clock.Sleep(ctx, dialTimeout) { // a dial to the previous address may be in flight
		return nil, ctx.Err()
	}
	select {
	case <-p.connected:
	default:
	}
	p.awaited.Store(uint64(peer))
	defer p.awaited.Store(0)
	n.disconnect(peer)
	select {
	case <-p.connected:
		return nil, nil
	case <-time.After(dialTimeout + n.cfg.ElectionTimeout):
		return fmt.Errorf("%s, which runs 0.6.0, did not connect to %s; that release tries once per start of this node",
			n.nameOf(peer), urls[0]), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
