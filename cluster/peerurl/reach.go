package peerurl

// This file finds out whether a peer reaches this process at a URL, over a new connection.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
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

// livePeers returns the reachable peers in random order, so that no single one decides on an address.
func (c *Checker) livePeers() []ids.NodeID {
	peers := slices.DeleteFunc(c.cfg.Nodes(), func(id ids.NodeID) bool { return id == c.cfg.Self || !c.cfg.Net.Alive(id) })
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	return peers
}

// ask has a peer dial a URL. failure says why that did not lead to this process, and err why no peer has tried.
func (c *Checker) ask(ctx context.Context, url string) (failure, err error) {
	for _, peer := range c.livePeers() {
		attempt, cancel := context.WithTimeout(ctx, 2*dialTimeout+c.cfg.ElectionTimeout)
		response, callErr := transport.Call(attempt, c.cfg.Net, peer, transport.MethodDialBack, []byte(url))
		cancel()
		switch name := c.cfg.Name(peer); {
		case status.Code(callErr) == codes.FailedPrecondition:
			return fmt.Errorf("%s failed to connect: %s", name, status.Convert(callErr).Message()), nil
		case callErr != nil:
		case len(response) != 8 || binary.BigEndian.Uint64(response) != c.process:
			return fmt.Errorf("%s found another node or a copy of this one there", name), nil
		default:
			return nil, nil
		}
	}
	return nil, errNoPeer
}

// handle dials the URL in a peer's call, and responds with the process that listens there.
func (c *Checker) handle(from ids.NodeID, url []byte, reply func([]byte, error)) {
	started := c.dials.Add(1) <= dialsMax && c.cfg.Tasks.Run(func(ctx context.Context) {
		defer c.dials.Add(-1)
		if process, err := c.dial(ctx, from, string(url)); err != nil {
			reply(nil, status.Error(codes.FailedPrecondition, status.Convert(err).Message()))
		} else {
			reply(binary.BigEndian.AppendUint64(nil, process), nil)
		}
	})
	if !started {
		c.dials.Add(-1)
		reply(nil, status.Error(codes.Unavailable, "pontoon: the node is busy or stopping"))
	}
}

// dial uses TLS as the transport does: first as the URL says, and then as this node's own listener does.
func (c *Checker) dial(ctx context.Context, member ids.NodeID, url string) (process uint64, err error) {
	d := c.cfg.Dialer
	identify := func(addr string) (uint64, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		m, err := d.Introduce(ctx, addr, &pontoonpb.IntroduceRequest{Member: uint64(member), Identify: true})
		return m.GetProcess(), err
	}
	process, err = identify(url)
	d.Secure = c.cfg.ListensWithTLS
	if host, secure := listener.ParsePeer(url, false); err != nil && secure != d.Secure {
		if process, err := identify(host); err == nil {
			return process, nil
		}
	}
	return process, err
}
