package node

import (
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/recovery"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/listener"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/membership"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// A node that joins an existing cluster asks any of its nodes for its identity:
//
//	new node ──Introduce(name, peer URLs)──► any node ──► catalog: has these URLs, or gets them now (--join)
//	    │◄── its id, the cluster's id, the nodes, where the placement group is ──┘
//	    ▼
//	writes its identity, starts without replicas, and gets some from the balance

const (
	// joinTimeout is how long a new node looks for a node that introduces it. There is no limit if all nodes
	// have the same flags, because the cluster may not have been founded yet.
	joinTimeout = 30 * time.Second
	// introduceConfirm is how long the introducing node waits for a majority. It is shorter than the time
	// that a founding node waits for the answer.
	introduceConfirm = askTimeout / 2
)

// introduce asks the nodes of the cluster until one answers.
func (bs bootstrapper) introduce() (identity, error) {
	c := &bs.n.cfg
	if err := c.discover(); err != nil {
		return identity{}, err
	}
	parent := c.Context
	if parent == nil {
		parent = context.Background()
	}
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	if !c.SameForAll() {
		ctx, cancel = context.WithTimeout(ctx, joinTimeout)
		defer cancel()
	}
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.memberURLs(), Add: len(c.Join) > 0}
	req.Declared = slices.ContainsFunc(c.InitialCluster, func(m Member) bool { return m.Name == c.Name })
	addrs := slices.Clone(c.Join)
	for _, m := range c.InitialCluster {
		if m.Name != c.listedName() {
			addrs = append(addrs, m.PeerURLs...)
		}
	}
	if len(addrs) == 0 {
		return identity{}, c.nobodyToJoin()
	}
	ask := c.asker()
	// A rejected handshake often shows only as a broken pipe, so the last TLS error is kept apart.
	var last, rejected error
	var said time.Time
	if c.SameForAll() { // the other nodes are probably starting too
		said = time.Now()
	}
	for {
		for _, addr := range addrs {
			attempt, end := context.WithTimeout(ctx, 5*time.Second)
			m, err := ask(attempt, addr, req)
			end()
			if err == nil {
				return introduced(c, m), nil
			}
			// The operator reads the error without the text that gRPC adds.
			last = fmt.Errorf("%s: %s", addr, rejection.Text(err))
			if rejection.TLSFailed(err) {
				rejected = last
			}
			if refusedForGood(err) && c.SameForAll() {
				return identity{}, bs.alreadyBootstrapped(err)
			}
			switch status.Code(err) {
			case codes.FailedPrecondition, codes.NotFound, codes.PermissionDenied, codes.AlreadyExists:
				return identity{}, last
			}
		}
		if time.Since(said) >= foundLogEvery {
			said = time.Now()
			bs.n.log.Warn("waiting for a cluster member to accept the join request", zap.Error(last))
		}
		if !clock.Sleep(ctx, 500*time.Millisecond) {
			err := invalid("join", "failed to join the cluster: %v", cmp.Or(rejected, last))
			if rejected != nil {
				return identity{}, err.Fix("use a node's certificate; the log of the other node says why it was rejected")
			}
			return identity{}, err.Fix("use the peer address of a running node")
		}
	}
}

// introduced makes the identity of a node that joins.
func introduced(c *Config, m *pontoonpb.Introduction) identity {
	id := identity{ClusterID: m.GetClusterId() ^ m.GetLayout(), Node: ids.NodeID(m.GetNode()), Name: c.Name, DiskID: randomID(), Joined: true,
		Advertised: urlStrings(c.AdvertisePeerURLs), Layout: m.GetLayout(), AddedAsVoter: addedAsVoter(m)}
	for _, r := range m.GetNodes() {
		id.Members = append(id.Members, BootstrapNode{ID: ids.NodeID(r.GetId()), Name: r.GetName(), PeerURLs: r.GetPeerUrls()})
	}
	for _, p := range m.GetPlacement() {
		id.Placement = append(id.Placement, ids.NodeID(p))
	}
	return id
}

type askFunc = func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error)

// asker returns the function that asks the node at an address to introduce this one.
func (c *Config) asker() askFunc {
	if c.Introduce != nil {
		return c.Introduce
	}
	return func(
		ctx context.Context, addr string, req *pontoonpb.IntroduceRequest,
	) (*pontoonpb.Introduction, error) {
		return c.askDoor(ctx, addr, req)
	}
}

// hostOf returns host and port of a peer address, or its socket file, and whether it uses TLS.
func (c *Config) hostOf(addr string) (host string, secure bool) {
	if u, err := url.Parse(addr); err == nil && u.Host+u.Path != "" && strings.Contains(addr, "://") {
		return listener.Address(*u), listener.Secure(*u)
	}
	return addr, listener.Secure(c.AdvertisePeerURLs[0]) // for a bare host:port, use TLS if this node does
}

// askDoor asks another node over its peer address.
func (c *Config) askDoor(
	ctx context.Context, addr string, req *pontoonpb.IntroduceRequest, opts ...grpc.DialOption,
) (*pontoonpb.Introduction, error) {
	conn, err := c.dialPeer(addr, opts...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	m, err := pontoonpb.NewDoorClient(conn).Introduce(ctx, req)
	return m, c.diagnose(ctx, addr, err)
}

// door is the service that introduces new nodes.
type door struct {
	pontoonpb.UnimplementedDoorServer
	n *Node
}

// Introduce implements pontoonpb.DoorServer.
func (d door) Introduce(ctx context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	return d.n.Introduce(ctx, req)
}

// Introduce tells a new node its identity.
func (n *Node) Introduce(ctx context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	if !n.isReady() {
		return nil, rejection.Response(status.Error(codes.Unavailable, "pontoon: the node is starting"))
	}
	var m *pontoonpb.Introduction
	var err error
	from, cert := peerOf(ctx)
	if cert != nil && n.trust.belongsToUser(cert, n.users.Copy()) {
		err = status.Error(codes.PermissionDenied, "pontoon: the certificate belongs to a user, not to a node: use a "+
			"node's certificate, or list the nodes with --peer-cert-allowed-cn")
	} else if req.GetMember() != 0 { // only a question, so it is not audited
		m, err = door{n: n}.recognize(ctx, ids.NodeID(req.GetMember()))
		return m, rejection.Response(err)
	} else {
		m, err = door{n: n}.admit(ctx, req)
	}
	n.auditPeer(audit.Call{Method: audit.MemberJoin, Request: req, Response: m, Err: err}, from, cert)
	return m, rejection.Response(err)
}

// recognize tells a node with data whether this cluster knows it. The cluster ID cannot tell, because a cluster
// that is bootstrapped again with the same flags gets the same one.
func (d door) recognize(ctx context.Context, id ids.NodeID) (*pontoonpb.Introduction, error) {
	if _, _, err := d.n.client.Confirm(ctx); err != nil {
		return nil, err
	}
	nodes, err := d.n.client.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == id }) {
		id = 0
	}
	return &pontoonpb.Introduction{Node: uint64(id)}, nil
}

// checkName refuses a name that a live node has. A replacement may take a dead node's name before that is removed.
// The catalog refuses the names of nodes that are still joining.
func (d door) checkName(name string, nodes []placement.NodeInfo) error {
	for _, m := range nodes {
		if m.Name == name && name != "" && m.State != pontoonpb.NodeState_NODE_GONE &&
			(m.ID == d.n.id.Node || d.n.net.Alive(m.ID)) {
			return catalog.NameTaken(m)
		}
	}
	return nil
}

// admit finds the member that a new node is to become, or adds one.
func (d door) admit(ctx context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	for try := range 3 {
		nodes, err := d.n.client.Nodes(ctx)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool {
			return m.State != pontoonpb.NodeState_NODE_GONE && membership.SharesURL(m.PeerURLs, req.GetPeerUrls())
		})
		if i >= 0 && (try > 0 || nodes[i].DiskID == 0) {
			return d.introduction(ctx, nodes[i], nodes)
		}
		if try == 0 { // the copy that was read may lack the newest additions and removals
			fresh, cancel := context.WithTimeout(ctx, introduceConfirm)
			_, _, err := d.n.client.Confirm(fresh)
			cancel()
			switch {
			case err != nil && i >= 0:
				return d.introduction(ctx, nodes[i], nodes)
			case err != nil:
				return nil, status.Error(codes.Unavailable, "pontoon: the cluster currently has no quorum")
			}
			continue
		}
		if !req.GetAdd() {
			return nil, status.Errorf(codes.NotFound, "pontoon: no member has the peer URL %s: add it first with etcdctl member add, "+
				"or start the node with --join", strings.Join(req.GetPeerUrls(), ","))
		}
		name := req.GetName()
		if name == Default().Name {
			name = "" // nodes without --name share the default, as in etcd; each registers it later
		}
		if err := d.checkName(name, nodes); err != nil {
			return nil, err
		}
		var labels map[string]string
		if !req.GetDeclared() {
			labels = map[string]string{ids.JoinedLabel: "true"}
		}
		if _, err := d.n.addNode(ctx, name, req.GetPeerUrls(), labels); err != nil && !errors.Is(err, rpctypes.ErrGRPCPeerURLExist) {
			return nil, err
		}
	}
	return nil, status.Error(codes.Unavailable, "pontoon: the node was added, but is not visible yet")
}

func (d door) introduction(ctx context.Context, who placement.NodeInfo, nodes []placement.NodeInfo) (*pontoonpb.Introduction, error) {
	if who.DiskID != 0 {
		reason := &pontoonpb.Rejection{Reason: rejection.HasData, Member: uint64(who.ID), MemberName: who.Name}
		text := fmt.Sprintf("pontoon: member %v %s"+rejection.HasDataText+": bring its data "+
			"directory back, or remove the member first", who.ID, who.Name)
		return nil, rejection.Status(codes.FailedPrecondition, rejection.New(reason, text))
	}
	out := &pontoonpb.Introduction{ClusterId: d.n.id.wireID(), Layout: d.n.id.Layout, Node: uint64(who.ID)}
	for _, m := range nodes {
		if m.State != pontoonpb.NodeState_NODE_GONE {
			out.Nodes = append(out.Nodes, catalog.NodeToProto(m))
		}
	}
	at, err := d.n.placementNodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, p := range at {
		out.Placement = append(out.Placement, uint64(p))
	}
	return out, nil
}

// AddMember enters a future node in the catalog.
func (n *Node) AddMember(ctx context.Context, name string, peerURLs []string) (placement.NodeInfo, error) {
	return n.addNode(ctx, name, peerURLs, nil)
}

func (n *Node) addNode(
	ctx context.Context, name string, peerURLs []string, labels map[string]string,
) (placement.NodeInfo, error) {
	urls := slices.Clone(peerURLs)
	slices.Sort(urls)
	h := sha1.New()
	var word [8]byte
	binary.BigEndian.PutUint64(word[:], n.id.ClusterID)
	h.Write(word[:])
	binary.BigEndian.PutUint64(word[:], randomID()) // a new node at an old address gets a new id
	h.Write(word[:])
	for _, u := range urls {
		h.Write([]byte(u))
	}
	m := placement.NodeInfo{ID: ids.NodeID(binary.BigEndian.Uint64(h.Sum(nil)[:8])), Name: name, PeerURLs: urls, Labels: labels}
	return m, n.client.AddNode(ctx, m)
}

// placementNodes returns the nodes with a replica of the placement group, according to the directory.
// It also notes how often the group was rebuilt.
func (n *Node) placementNodes(ctx context.Context) (out []ids.NodeID, err error) {
	d, err := n.client.Range(ctx, ids.PlacementRange)
	if err != nil {
		return nil, err
	}
	if d == nil {
		return nil, status.Error(codes.Unavailable, "pontoon: the location of the placement group is not known yet")
	}
	n.peers.rebuilds.Store(recovery.Rebuilds(d))
	for _, r := range d.Replicas {
		if !r.Learner {
			out = append(out, r.Node)
		}
	}
	return out, nil
}

// dialPeer connects to a peer address without the transport, for a node that has no identity yet.
func (c *Config) dialPeer(addr string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	creds := insecure.NewCredentials()
	addr, secure := c.hostOf(addr)
	if secure {
		t, trust, err := c.peerDialTLS(zap.NewNop())
		if err != nil {
			return nil, fmt.Errorf("peer TLS: %w", err)
		}
		creds = tlsserve.DialCredentials(withHTTP2(t), trust.Client)
	}
	// The environment's proxy is ignored, as in package grpcnet.
	return grpc.NewClient(addr, append(opts, grpc.WithTransportCredentials(creds), grpc.WithNoProxy())...)
}

// diagnose replaces the error of a call to a peer address if an etcd listens there. gRPC only reports a protocol
// error in that case.
func (c *Config) diagnose(ctx context.Context, addr string, err error) error {
	why := rejection.Text(err) // unless a node has responded, the text is that of this process's gRPC
	if err == nil || rejection.Of(err) != nil || strings.Contains(why, "Error while dialing") ||
		rejection.TLSFailed(err) && !strings.Contains(why, "application protocol") {
		return err
	}
	if status.Code(err) == codes.Unimplemented { // a gRPC server without the service for peers
		return status.Error(codes.Unavailable, "pontoon: this is a client address: use the node's peer address, by default port 2380")
	}
	version := c.etcdVersion(ctx, addr)
	if version == "" {
		return err
	}
	// It counts as a response: the peer is running, and may have data.
	return rejection.Response(status.Errorf(codes.Unavailable, "pontoon: this peer is an etcd %.20s, and Pontoon cannot form a cluster with "+
		"etcd: migrate in place by stopping etcd on all members and starting Pontoon on their data directories, "+
		"or use `pontoon import`", version))
}

// etcdVersion returns the version that an etcd reports on its peer port, or "".
func (c *Config) etcdVersion(ctx context.Context, addr string) string {
	host, secure := c.hostOf(addr)
	t, scheme := &http.Transport{DisableKeepAlives: true}, "http://"
	if file, ok := strings.CutPrefix(host, listener.SocketPrefix); ok {
		host = "localhost"
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", file)
		}
	}
	if secure {
		var err error
		if t.TLSClientConfig, _, err = c.peerDialTLS(zap.NewNop()); err != nil {
			return ""
		}
		t.TLSClientConfig.NextProtos, scheme = nil, "https://"
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+host+"/version", nil)
	if err != nil {
		return ""
	}
	resp, err := t.RoundTrip(req)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	var version struct {
		Server string `json:"etcdserver"`
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<10)).Decode(&version) // anything else is not an etcd
	return version.Server
}
