package node

import (
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/etcddir"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/listener"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/membership"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/migrate"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// inheritance describes a cluster that keeps the IDs and members of an earlier one. It is stored with the import,
// and replaces the --initial-… flags at the first start, as the data directory does in etcd.
type inheritance struct {
	ClusterID uint64                  `json:"cluster_id"`
	Self      ids.NodeID              `json:"self"`
	Members   []*pontoonpb.EtcdMember `json:"members"`
	Splits    [][]byte                `json:"splits,omitempty"`
	Replicas  int                     `json:"replicas,omitempty"`
	// Chosen is the state of an in-place migration, for members that start later.
	Chosen *pontoonpb.EtcdState `json:"chosen,omitempty"`
	// Lossy says that the etcd cluster may have gone beyond Chosen: it was restored, or the other members were dropped.
	Lossy bool `json:"-"`
}

func inherit(c *Config, cluster, self uint64, members []*pontoonpb.EtcdMember) *inheritance {
	return &inheritance{
		ClusterID: cluster, Self: ids.NodeID(self), Members: members, Splits: c.InitialSplits, Replicas: c.Replicas,
	}
}

// bootstrap returns the description of the new cluster.
func (i *inheritance) bootstrap(h *importedHistory) (*Bootstrap, error) {
	b := &Bootstrap{history: h, ClusterID: i.ClusterID, Self: i.Self}
	for _, m := range i.Members {
		id := ids.NodeID(m.Id)
		switch {
		case migrate.Bootstraps(m):
			b.Nodes = append(b.Nodes, BootstrapNode{ID: id, Name: m.Name, PeerURLs: m.PeerUrls})
		case m.Learner:
			b.later = append(b.later, placement.NodeInfo{
				ID: id, Name: m.Name, PeerURLs: m.PeerUrls, Labels: map[string]string{ids.LearnerLabel: "true"},
			})
		default:
			b.later = append(b.later, placement.NodeInfo{ID: id, PeerURLs: m.PeerUrls})
		}
	}
	slices.SortFunc(b.Nodes, func(x, y BootstrapNode) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.ID, y.ID))
	})
	// The cluster ID does not cover the history here, so the ID that nodes compare has to.
	sum := sha1.New()
	h.hash(sum)
	if err := json.NewEncoder(sum).Encode([]any{b.Nodes, b.later, append([][]byte{}, i.Splits...)}); err != nil {
		return nil, err
	}
	b.salt = binary.BigEndian.Uint64(sum.Sum(nil))
	return b, b.place(i.Replicas, i.Splits)
}

// peerURLs returns the node's address. The flags override it only for a sole member, which is often restored with
// etcdutl's default URL: other members know the node by the stored one.
func (i *inheritance) peerURLs(c *Config) []string {
	flags := urlStrings(c.AdvertisePeerURLs)
	for _, m := range i.Members {
		if ids.NodeID(m.Id) == i.Self && len(m.PeerUrls) > 0 &&
			(len(i.Members) > 1 || membership.SameURLs(flags, urlStrings(Default().AdvertisePeerURLs))) {
			return m.PeerUrls
		}
	}
	return flags
}

func (c *Config) etcdPaths() etcddir.Paths {
	p := etcddir.In(c.DataDir, c.EtcdWALDir)
	p.MaxLearners = int(c.MaxLearners)
	return p
}

// hasEtcd reports whether the data directory has the database of an etcd member.
func (c *Config) hasEtcd() bool { return c.FS == nil && c.etcdPaths().Exists() }

func (c *Config) context() context.Context {
	if c.Context == nil {
		return context.Background()
	}
	return c.Context
}

// prepareDataDir replaces the node's state if the operator has asked for that: by providing an etcd member/, or
// with --force-new-cluster. It runs before the engines open.
func prepareDataDir(n *Node) error {
	c := &n.cfg
	if c.FS != nil { // etcd's files are on the machine's file system
		return nil
	}
	if err := migrate.Resume(c.DataDir, n.log); err != nil {
		return c.openError(err)
	}
	wanted, err := migrate.Inspect(c.DataDir, c.etcdPaths(), c.HasData())
	switch {
	case err != nil:
		return err
	case wanted:
		return c.openError(migrate.Replace(c.DataDir, n.log, func(staging string) error { return migrateTo(n, staging) }))
	case c.ForceNewCluster && c.HasData():
		return forceNewCluster(c)
	}
	return nil
}

// migrateTo imports etcd's data into a staging directory.
func migrateTo(n *Node, staging string) error {
	c := &n.cfg
	if err := c.checkSplits(); err != nil {
		return err
	}
	if err := migrate.Remember(staging, c.etcdPaths()); err != nil {
		return err
	}
	l, creds, err := lendPeerPort(n)
	if err != nil {
		return err
	}
	var peers []*pontoonpb.EtcdMember
	for i, m := range c.InitialCluster {
		if m.Name != c.listedName() { // any distinct ID will do
			peers = append(peers, &pontoonpb.EtcdMember{Id: uint64(i + 1), Name: m.Name, PeerUrls: m.PeerURLs})
		}
	}
	self, chosen, err := migrate.Run(c.context(), migrate.Config{
		Paths: c.etcdPaths(), Alone: c.ForceNewCluster, Peers: peers, Listener: l, Credentials: creds,
		Dial: c.dialPeer, Diagnose: c.diagnose, Logger: n.log,
		Import: func(ctx context.Context, self uint64, chosen *pontoonpb.EtcdState, from restore.Source) error {
			i := inherit(c, chosen.ClusterId, self, chosen.Members)
			i.Chosen, i.Lossy = chosen, c.ForceNewCluster || chosen.Term <= 1 // etcd's first election is in term 2
			return importStaged(ctx, c, staging, from, i)
		},
	})
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(chosen.Members, func(m *pontoonpb.EtcdMember) bool { return m.Id == self }); !migrate.Bootstraps(chosen.Members[i]) {
		c.joinMembers(slices.Delete(slices.Clone(chosen.Members), i, i+1))
	}
	return nil
}

// joinMembers changes the configuration to that of a member that was added to a cluster of others.
func (c *Config) joinMembers(others []*pontoonpb.EtcdMember) {
	c.InitialClusterState, c.Join, c.DiscoverySRV = ClusterExisting, nil, ""
	c.SetInitialClusterFromSelf()
	for _, m := range others {
		c.InitialCluster = append(c.InitialCluster, Member{Name: fmt.Sprintf("%x", m.Id), PeerURLs: m.PeerUrls})
	}
}

// importStaged imports a history into a staging directory, and logs the progress.
func importStaged(ctx context.Context, c *Config, staging string, from restore.Source, i *inheritance) error {
	staged, report := *c, migrate.Progress(c.Logger)
	staged.DataDir = staging
	steps := [...]string{restore.StepRead: "sorting keys", restore.StepWrite: "writing tables", restore.StepCheck: "verifying tables"}
	r, err := importAs(ctx, &staged, from, i, func(p restore.Progress) { report(steps[p.Step], p.Done, p.Total) })
	if err == nil {
		h := from.Header()
		c.Logger.Info("imported the data", zap.Int64("revision", int64(h.Revision)), zap.Int64("keys", r.Keys),
			zap.Int64("leases", r.Leases), zap.Int("users", len(h.Auth.Users)), zap.Int("ranges", len(r.Cuts)+1))
	}
	return err
}

// lendPeerPort returns the peer listener for use before the transport starts, with the transport's TLS checks.
func lendPeerPort(n *Node) (_ net.Listener, _ credentials.TransportCredentials, err error) {
	c := &n.cfg
	if len(c.PeerListeners) == 0 {
		if c.PeerListeners, err = Listen("listen-peer-urls", c.ListenPeerURLs, c.GRPC); err != nil {
			return nil, nil, err
		}
	}
	lent := make([]net.Listener, len(c.PeerListeners))
	for i, l := range c.PeerListeners {
		if ours, ok := l.(*Listener); ok {
			l = ours.Listener
		}
		if lent[i], err = migrate.Borrow(l); err != nil {
			return nil, nil, err
		}
	}
	_, peers := listener.ConnLimits()
	cfg := grpcnet.Config{Listener: listener.NewLimit(peers, n.log).On(listener.Join(lent), 0)}
	if l, ok := c.PeerListeners[0].(*Listener); !ok || !l.Secure() {
		return cfg.Listener, insecure.NewCredentials(), nil
	}
	if err := n.trust.setPeerTLS(&cfg, true, &rejections{n: n}); err != nil {
		return nil, nil, fmt.Errorf("peer TLS: %w", err)
	}
	return cfg.Listener, tlsserve.Credentials(withHTTP2(cfg.ServerTLS), tlsserve.Refused(n.log, "peer")), nil
}

// peerServices returns the function that registers the services for nodes that are not members yet.
func peerServices(n *Node) func(grpc.ServiceRegistrar) {
	return func(r grpc.ServiceRegistrar) {
		pontoonpb.RegisterDoorServer(r, door{n: n})
		var chosen *pontoonpb.EtcdState
		if h, err := loadImported(n.data); err == nil && h.inherited() != nil {
			chosen = h.Inherited.Chosen
		}
		// A member that asks has no disk ID yet, so any one stands for it.
		migrate.Serve(r, chosen, n.cfg.etcdPaths(), func(m uint64) error { return n.checkPeer(ids.NodeID(m), randomID()) })
	}
}

// rememberEtcd records which member/ the data directory has, so that a later start notices another one.
func rememberEtcd(c *Config) {
	if c.FS != nil {
		return
	}
	if err := migrate.Remember(c.DataDir, c.etcdPaths()); err != nil {
		c.Logger.Warn("failed to record the state of member/; a restore into it will be rejected as ambiguous", zap.Error(err))
	}
}

// makeMemberDir creates an empty member/. etcd's runbooks delete it to reset a member, see wasAddedAgain.
func makeMemberDir(c *Config) {
	if c.FS == nil {
		_ = os.Mkdir(c.etcdPaths().Member, 0o700) // without it, the next start only sends one more request
	}
}

// wasAddedAgain reports whether the operator has replaced this member in etcd's way: removed it, deleted member/,
// and added a new one with its peer URLs. Only the cluster's word counts, since the old data is still there.
func wasAddedAgain(n *Node, id *identity) bool {
	c := &n.cfg
	if c.FS != nil || c.InitialClusterState != ClusterExisting {
		return false
	}
	if _, err := os.Stat(c.etcdPaths().Member); err == nil {
		return false
	}
	if c.discover() != nil {
		return false // a member with data starts whatever DNS says
	}
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.memberURLs()}
	for _, m := range c.InitialCluster {
		if m.Name == c.listedName() || len(m.PeerURLs) == 0 {
			continue
		}
		ctx, cancel := context.WithTimeout(c.context(), askTimeout)
		added, err := n.cfg.asker()(ctx, m.PeerURLs[0], req)
		cancel()
		if err == nil {
			return ids.NodeID(added.GetNode()) != id.Node && added.GetClusterId() == id.wireID()
		}
		if refusedForGood(err) { // it is still a member
			makeMemberDir(c)
			break
		}
	}
	return false
}
