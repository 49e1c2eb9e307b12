package bootstrap

import (
	"context"
	"crypto/sha1"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// confirmTimeout is how long Admit waits for a quorum. It is shorter than the time that a bootstrapping node waits for
// the response.
const confirmTimeout = RequestTimeout / 2

// MemberList is the part of memberlist.Keeper that a JoinService uses.
type MemberList interface {
	Refresh(context.Context) (*memberlist.List, error)
	List() *memberlist.List
	Encoded() []byte
}

// JoinService serves the join requests of other nodes. The caller authenticates and audits them.
type JoinService struct {
	Self    Identity
	Members MemberList
	// Consent is checked only before a node is added. A node that is about to bootstrap needs a true answer to its probes
	// whatever its token is, or it would start a second cluster.
	Consent Consent
	// Add enters a node in the catalog.
	Add func(context.Context, placement.NodeInfo) error
	// Alive reports whether another node is connected.
	Alive func(ids.NodeID) bool
	// BeforeAdd, unless it is nil, must succeed before a joining node is added.
	BeforeAdd func(ctx context.Context, peerURLs []string) error
	// DefaultName is the name of nodes without --name, which several may share.
	DefaultName string
}

// Recognize tells a node with data whether this cluster knows it. The cluster ID cannot tell, because a cluster
// that is bootstrapped again with the same flags gets the same one.
func (s *JoinService) Recognize(ctx context.Context, id ids.NodeID) (*pontoonpb.Introduction, error) {
	l, err := s.Members.Refresh(ctx)
	if err != nil {
		return nil, err
	}
	return &pontoonpb.Introduction{ClusterId: s.Self.WireID(), Node: uint64(l.Node(id).ID)}, nil
}

// checkName rejects a name that a live node has. A replacement may take a dead node's name before that is removed.
// The catalog rejects the names of nodes that are still joining.
func (s *JoinService) checkName(name string, nodes []placement.NodeInfo) error {
	for _, m := range nodes {
		if m.Name == name && name != "" && m.State != pontoonpb.NodeState_NODE_GONE &&
			(m.ID == s.Self.Node || s.Alive(m.ID)) {
			return catalog.NameTaken(m)
		}
	}
	return nil
}

// Admit finds the member that a new node is to become, or adds one.
func (s *JoinService) Admit(ctx context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	for range 2 {
		limited, cancel := context.WithTimeout(ctx, confirmTimeout)
		l, err := s.Members.Refresh(limited)
		if cancel(); err != nil {
			return s.admitWithoutQuorum(req)
		}
		if i := memberAt(l.Nodes, req.GetPeerUrls()); i >= 0 {
			return s.introduction(l.Nodes[i], l)
		}
		if !req.GetAdd() {
			return nil, status.Errorf(codes.NotFound, "pontoon: no member has the peer URL %s: add it first with etcdctl member add, "+
				"or start the node with --join", strings.Join(req.GetPeerUrls(), ","))
		}
		if err := s.Consent.check(ctx, req); err != nil {
			return nil, err
		}
		name := req.GetName()
		if name == s.DefaultName {
			name = "" // nodes without --name share the default, as in etcd; each registers it later
		}
		if err := s.checkName(name, l.Nodes); err != nil {
			return nil, err
		}
		if s.BeforeAdd != nil {
			if err := s.BeforeAdd(ctx, req.GetPeerUrls()); err != nil {
				return nil, err
			}
		}
		var labels map[string]string
		if !req.GetDeclared() {
			labels = map[string]string{ids.JoinedLabel: "true"}
		}
		if _, err := s.AddNode(ctx, name, req.GetPeerUrls(), labels); err != nil && !errors.Is(err, rpctypes.ErrGRPCPeerURLExist) {
			return nil, err
		}
	}
	return nil, status.Error(codes.Unavailable, "pontoon: the node was added, but is not visible yet")
}

// admitWithoutQuorum uses the stored list, which may still have removed members. So it admits only a voter of the placement
// group, which the quorum may be waiting for. It still rejects a member that has lost its data.
func (s *JoinService) admitWithoutQuorum(req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	l := s.Members.List()
	if i := memberAt(l.Nodes, req.GetPeerUrls()); i >= 0 {
		if out, err := s.introduction(l.Nodes[i], l); err != nil || slices.Contains(out.Placement, out.Node) {
			return out, err
		}
	}
	return nil, status.Error(codes.Unavailable, "pontoon: the cluster currently has no quorum")
}

// memberAt returns the index of the member that has one of the peer URLs, or -1.
func memberAt(nodes []placement.NodeInfo, peerURLs []string) int {
	return slices.IndexFunc(nodes, func(m placement.NodeInfo) bool {
		return m.State != pontoonpb.NodeState_NODE_GONE && membership.SharesURL(m.PeerURLs, peerURLs)
	})
}

func (s *JoinService) introduction(who placement.NodeInfo, l *memberlist.List) (*pontoonpb.Introduction, error) {
	if who.DiskID != 0 {
		reason := &pontoonpb.Rejection{Reason: rejection.HasData, Member: uint64(who.ID), MemberName: who.Name}
		text := fmt.Sprintf("pontoon: member %v %s has this peer URL and data already: bring its data "+
			"directory back, or remove the member first with pontoon node decommission %[1]v --lost", who.ID, who.Name)
		return nil, rejection.Status(codes.FailedPrecondition, rejection.New(reason, text))
	}
	out := &pontoonpb.Introduction{ClusterId: s.Self.WireID(), Layout: s.Self.Layout, Node: uint64(who.ID), MemberList: s.Members.Encoded()}
	for _, m := range l.Members() {
		out.Nodes = append(out.Nodes, catalog.NodeToProto(m))
	}
	for _, p := range l.Voters {
		out.Placement = append(out.Placement, uint64(p))
	}
	return out, nil
}

// AddNode adds a member to the catalog, under a new ID.
func (s *JoinService) AddNode(
	ctx context.Context, name string, peerURLs []string, labels map[string]string,
) (placement.NodeInfo, error) {
	urls := slices.Clone(peerURLs)
	slices.Sort(urls)
	h := sha1.New()
	var word [8]byte
	binary.BigEndian.PutUint64(word[:], s.Self.ClusterID)
	h.Write(word[:])
	binary.BigEndian.PutUint64(word[:], RandomID()) // a new node at an old address gets a new ID
	h.Write(word[:])
	for _, u := range urls {
		h.Write([]byte(u))
	}
	m := placement.NodeInfo{ID: ids.NodeID(binary.BigEndian.Uint64(h.Sum(nil)[:8])), Name: name, PeerURLs: urls, Labels: labels}
	return m, s.Add(ctx, m)
}
