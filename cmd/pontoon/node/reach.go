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

	"github.com/pontoon-kv/pontoon/internal/sys/listener"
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

var errNoPeer = errors.New("no peer has tried it yet")

// prober is both ends of transport.MethodDialBack.
type prober struct {
	n       *Node
	process uint64 // tells this process from a copy with the same IDs
	dials   atomic.Int32
}

func newProber(n *Node) *prober { return &prober{n: n, process: max(rand.Uint64(), 1)} }

// livePeers returns the reachable peers in random order, so that no single one decides on an address.
func (p *prober) livePeers() []ids.NodeID {
	peers := slices.DeleteFunc(p.n.peers.ids(), func(id ids.NodeID) bool { return id == p.n.id.Node || !p.n.net.Alive(id) })
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	return peers
}

// ask has a peer dial a URL. failure says why that did not lead to this process, and err why no peer has tried.
func (p *prober) ask(ctx context.Context, url string) (failure, err error) {
	for _, peer := range p.livePeers() {
		attempt, cancel := context.WithTimeout(ctx, 2*dialTimeout+p.n.cfg.ElectionTimeout)
		response, callErr := transport.Call(attempt, p.n.net, peer, transport.MethodDialBack, []byte(url))
		cancel()
		switch name := p.n.nameOf(peer); {
		case status.Code(callErr) == codes.FailedPrecondition:
			return fmt.Errorf("%s failed to connect: %s", name, status.Convert(callErr).Message()), nil
		case callErr != nil:
		case len(response) != 8 || binary.BigEndian.Uint64(response) != p.process:
			return fmt.Errorf("%s found another node or a copy of this one there", name), nil
		default:
			return nil, nil
		}
	}
	return nil, errNoPeer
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
