package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/goaway"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/multiraft/transport/mesh"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// newGRPCTransport creates the default transport, on the peer listeners.
func (n *Node) newGRPCTransport(p TransportParams) (PeerTransport, error) {
	c := &n.cfg
	if err := c.openPeerListeners(); err != nil {
		return nil, err
	}
	_, peers := listener.ConnLimits()
	cfg := grpcnet.Config{
		ClusterID: p.ClusterID, Self: p.Self, DiskID: p.DiskID, Incarnation: p.Incarnation,
		Listener: listener.NewLimit(peers, n.log).On(listener.Join(c.PeerListeners), 0), Resolve: p.Resolve, CheckPeer: p.CheckPeer, OnRejected: p.OnRejected,
		LivenessTimeout: p.LivenessTimeout, Version: c.Version, Logger: n.log, Registerer: c.Registerer,
		Fallbacks: p.Fallbacks, Handshake: p.Handshake, Services: peerServices(n), Pace: &n.pace, Memory: n.memory,
	}
	l, ok := c.PeerListeners[0].(*Listener)
	secure := ok && l.Secure()
	if err := n.trust.SetUpPeers(&cfg, secure, (&rejections{n: n}).record); err != nil && secure {
		return nil, fmt.Errorf("peer TLS: %w", err)
	} else if err != nil {
		n.log.Warn("nodes with https:// peer URLs are unreachable", zap.Error(err))
	}
	if listener.Secure(c.AdvertisePeerURLs[0]) == secure { // otherwise the schemes of other nodes' URLs may be wrong too
		cfg.Secure = p.Secure
	}
	t, err := grpcnet.New(cfg)
	if err == nil {
		watchStalls(n, t)
	}
	return t, err
}

func withHTTP2(c *tls.Config) *tls.Config {
	c = c.Clone()
	c.NextProtos = []string{"h2"}
	return c
}

// rejectionError returns the operator's error for a rejection by the cluster.
func rejectionError(reason error) error {
	if rejection.Is(reason, rejection.Removed) {
		return ErrRemoved
	}
	return bootstrap.Rejected(reason)
}

// rejected is called when another node rejects this one. A node with data keeps dialing, because the address may lead
// to the wrong node for a while, as it does with a stale DNS record. Only its own cluster can make it exit: by knowing
// it with another disk, or by confirming that it was removed (see package removal).
func (n *Node) rejected(by ids.NodeID, reason error) {
	kind := rejection.Of(reason).GetReason()
	switch kind {
	case rejection.Removed, rejection.Fenced, rejection.Split, rejection.OtherDisk:
		n.guard.RejectedBy(by)
	}
	switch {
	case n.pendingRaft.Holding(): // Bootstrapper.Wait decides, and there is no data to lose
		n.rejectedBy.Record(by, reason)
	case n.peers.Rejects(by), kind == rejection.Split: // the peer is not part of this node's cluster
		n.sight(by)
	case kind == rejection.Removed, kind == rejection.Fenced:
		n.claimedRemoved(by, rejection.Of(reason))
	// This node bootstrapped alone, with no peers to probe, but the nodes that joined later know another disk.
	case len(n.id.Members) == 1 && kind == rejection.OtherDisk:
		n.fail(n.cfg.otherDiskError(n.id, reason))
	case n.rejectedBy.Record(by, reason) <= len(n.id.Members)/2 || n.isReady():
	case kind == rejection.OtherDisk:
		n.fail(rejectionError(reason))
	case kind == rejection.OtherCluster: // start scripts wait for etcd's words
		n.log.Error("most peers belong to another cluster; check their addresses and this node's --data-dir",
			zap.String("error", "cluster ID mismatch"))
	}
}

// newMesh creates the node's transport, which relays around broken links.
func (n *Node) newMesh(p TransportParams) (*mesh.Mesh, error) {
	open := n.cfg.Transport
	if open == nil {
		open = n.newGRPCTransport
	}
	direct, err := open(p)
	if err != nil {
		return nil, err
	}
	n.disconnect = direct.Disconnect
	calls := goaway.New(direct)
	m := mesh.New(calls, mesh.Config{
		Self: p.Self, DiskID: p.DiskID, Incarnation: p.Incarnation, Nodes: n.peers.ids, CheckPeer: p.CheckPeer,
		Timeout: p.LivenessTimeout, Pace: &n.pace, Logger: n.log.Named("mesh"), Registerer: n.cfg.Registerer,
		OnPing: n.wall.Observe,
	})
	m.Handle(transport.MethodPing, n.wall.HandlePing)
	calls.Listen(m)
	direct.OnDown(m.RouteLost)
	return m, nil
}

// callPeer sends a protobuf request to a peer, and waits for the response.
func callPeer[Response any, P protoPointer[Response]](
	ctx context.Context, n *Node, to ids.NodeID, m transport.Method, req proto.Message, timeout time.Duration,
) (P, error) {
	payload, err := proto.Marshal(req)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	payload, err = transport.Call(ctx, n.net, to, m, payload)
	if err != nil {
		return nil, err
	}
	resp := P(new(Response))
	return resp, proto.Unmarshal(payload, resp)
}

// servePeers is the other end of callPeer. It serves each request in a task of the group.
func servePeers[Request any, P protoPointer[Request], Response proto.Message](
	n *Node, m transport.Method, group *tasks.Group, serve func(context.Context, P) (Response, error),
) {
	n.net.Handle(m, func(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
		req := P(new(Request))
		if err := proto.Unmarshal(payload, req); err != nil {
			reply(nil, status.Errorf(codes.InvalidArgument, "malformed %T: %v", req, err))
			return
		}
		started := group.Run(func(ctx context.Context) {
			resp, err := serve(ctx, req)
			if err != nil {
				reply(nil, err)
				return
			}
			reply(proto.Marshal(resp))
		})
		if !started {
			reply(nil, &ids.UnavailableError{Reason: "the node is stopping"})
		}
	})
}

type protoPointer[T any] interface {
	*T
	proto.Message
}
