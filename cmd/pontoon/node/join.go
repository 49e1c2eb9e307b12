package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/removal"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// joinServer adapts Node.Introduce to gRPC.
type joinServer struct {
	pontoonpb.UnimplementedDoorServer
	n *Node
}

// Introduce implements pontoonpb.DoorServer.
func (s joinServer) Introduce(ctx context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	return s.n.Introduce(ctx, req)
}

// Introduce serves the join request of a new node, and returns its identity.
func (n *Node) Introduce(ctx context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	if req.GetIdentify() {
		return &pontoonpb.Introduction{Process: n.registrar.checker.Process()}, nil
	}
	if peer := ids.NodeID(req.GetMember()); req.GetDisk() != 0 {
		if err := n.checkPeer(peer, req.GetDisk()); err != nil {
			return nil, rejection.Status(codes.FailedPrecondition, err)
		}
	}
	if !n.isReady() {
		if !n.id.Joined && len(n.id.Peers) == 0 {
			return nil, bootstrap.ErrNoCluster
		}
		return nil, rejection.Response(status.Error(codes.Unavailable, "pontoon: the node is starting"))
	}
	var m *pontoonpb.Introduction
	var err error
	from, cert := peerOf(ctx)
	if cert != nil && n.trust.BelongsToUser(cert, n.users.Copy()) {
		err = status.Error(codes.PermissionDenied, "pontoon: the certificate belongs to a user, not to a node: use a "+
			"node's certificate, or list the nodes with --peer-cert-allowed-cn")
	} else if req.GetMember() != 0 { // it changes nothing, so it is not audited
		m, err = n.joins.Recognize(ctx, ids.NodeID(req.GetMember()))
		return m, rejection.Response(err)
	} else if m, err = n.joins.Admit(ctx, req); err == nil && req.GetAdd() && n.client.Served() {
		// The member may have been added by hand, or during the first publication. Without quorum, the cluster may need its vote.
		if err = announce(ctx, n, req.GetPeerUrls()); err != nil {
			m = nil
		}
	}
	n.auditPeer(audit.Call{Method: audit.MemberJoin, Request: req, Response: m, Err: err, Privileged: err == nil}, from, cert)
	return m, rejection.Response(err)
}

// AddMember adds a member that has not started yet.
func (n *Node) AddMember(ctx context.Context, name string, peerURLs []string) (placement.NodeInfo, error) {
	return n.joins.AddNode(ctx, name, peerURLs, nil)
}

func newJoinService(n *Node) *bootstrap.JoinService {
	return &bootstrap.JoinService{
		Self: n.id, Members: n.peers.Keeper, Add: n.client.AddNode, Alive: n.net.Alive, DefaultName: Default().Name,
		Consent:   bootstrap.Consent{Token: n.cfg.InitialClusterToken, TokenRequired: n.joinNeedsToken},
		BeforeAdd: func(ctx context.Context, peerURLs []string) error { return announce(ctx, n, peerURLs) },
	}
}

// joinNeedsToken reports whether clients must authenticate while peers need not. Any node that joined would then have
// the data, and its owner could read it without a login.
func (n *Node) joinNeedsToken(ctx context.Context) (bool, error) {
	c := &n.cfg
	if c.JoinWithoutToken || !c.openPeerPort() {
		return false, nil
	}
	if c.clientsNeedCertificate() {
		return true, nil
	}
	version, err := n.users.Confirm(ctx) // this node's copy may predate `auth enable`
	if err != nil {
		return false, err
	}
	users, err := n.users.Await(ctx, version)
	if err != nil {
		return false, err
	}
	return users.Enabled(), nil
}

// serveWhileJoining tells bootstrapping nodes that this one has no data, until stop is called.
func serveWhileJoining(n *Node) (stop func()) {
	if n.cfg.Transport != nil || len(n.cfg.Join) == 0 {
		return func() {}
	}
	l, creds, err := lendPeerPort(n)
	if err != nil {
		n.log.Warn("failed to serve the peer port before joining; nodes that bootstrap the cluster may wait for this one", zap.Error(err))
		return func() {}
	}
	return bootstrap.ServeNoCluster(l, creds)
}

// runTwinCheck raises an alarm while a --join address leads to a second cluster with this one's identity.
func (r *registrar) runTwinCheck(ctx context.Context) {
	n, flags := r.n, r.n.cfg.bootstrapConfig()
	if !flags.SameForAll || flags.Dialer.NoAddresses {
		return
	}
	bootstrap.WatchTwins(ctx, flags, n.id, func(addrs []string) {
		if n.claims.SetTwins(addrs); len(addrs) > 0 {
			n.logSplit(removal.Twins(addrs))
		}
	})
}
