package node

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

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

// prepareDataDir migrates an etcd member's data, or forces a new cluster, if the operator has asked for that. It runs
// before the engines open.
func prepareDataDir(n *Node) error {
	c := &n.cfg
	if c.FS != nil { // etcd's files are on the machine's file system
		return nil
	}
	dir := migrate.DataDir{
		Target: *c.importTarget(), Etcd: c.etcdPaths(), ForceNewCluster: c.ForceNewCluster,
		CheckSplits: c.checkSplits, Salvage: c.Salvage, ForcedSettings: forcedSettings,
		Listen: func() (net.Listener, credentials.TransportCredentials, error) { return lendPeerPort(n) },
	}
	others, err := dir.Prepare(c.context())
	if err == nil && others != nil {
		c.joinMembers(others)
	}
	return err
}

// forcedSettings is for migrate.DataDir.
func forcedSettings(k *catalog.Catalog, lastWrite ids.Revision) map[string][]byte {
	settings := k.Settings()
	maps.DeleteFunc(settings, func(name string, value []byte) bool {
		followsFromKeys := strings.HasPrefix(name, gate.SettingPrefix) && !strings.HasPrefix(name, gate.FenceSetting)
		return len(value) == 0 || setting.RecordOf(name).Backup == setting.NotSaved || followsFromKeys
	})
	var disks []uint64
	for _, n := range k.Nodes() {
		disks = append(disks, n.DiskID)
	}
	job.Inherit(settings, disks, lastWrite)
	return settings
}

// otherDiskError returns the error for a node that has bootstrapped alone, although a peer knows it with another disk.
func (c *Config) otherDiskError(id bootstrap.Identity, reason error) error {
	old := migrate.LastReplaced(c.DataDir)
	if old == "" {
		return c.bootstrapConfig().AlreadyBootstrapped(id, reason)
	}
	return invalid("data-dir", "--force-new-cluster or a restore has replaced the data of member %v %s, "+
		"but a node of its earlier cluster is running", id.Node, id.Name).
		Fix("to keep the new cluster, stop the earlier nodes; to rejoin them instead, remove --force-new-cluster, "+
			"and replace data/ and placement/ with those in %s", old)
}

// joinMembers changes the configuration to that of a member that was added to a cluster of others.
func (c *Config) joinMembers(others []*pontoonpb.EtcdMember) {
	c.InitialClusterState, c.Join, c.DiscoverySRV = ClusterExisting, nil, ""
	c.SetInitialClusterFromSelf()
	for _, m := range others {
		c.InitialCluster = append(c.InitialCluster, Member{Name: fmt.Sprintf("%x", m.Id), PeerURLs: m.PeerUrls})
	}
}

// lendPeerPort returns the peer listener for use before the transport starts, with the transport's TLS checks.
func lendPeerPort(n *Node) (_ net.Listener, _ credentials.TransportCredentials, err error) {
	c := &n.cfg
	if err := c.openPeerListeners(); err != nil {
		return nil, nil, err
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
	if err := n.trust.SetUpPeers(&cfg, true, (&rejections{n: n}).record); err != nil {
		return nil, nil, fmt.Errorf("peer TLS: %w", err)
	}
	return cfg.Listener, tlsserve.Credentials(withHTTP2(cfg.ServerTLS), tlsserve.Refused(n.log, "peer")), nil
}

// peerServices returns the function that registers the services for nodes that are not members yet.
func peerServices(n *Node) func(grpc.ServiceRegistrar) {
	return func(r grpc.ServiceRegistrar) {
		pontoonpb.RegisterDoorServer(r, joinServer{n: n})
		var chosen *pontoonpb.EtcdState
		if h, err := bootstrap.LoadHistory(n.data); err == nil && h.Inheritance() != nil {
			chosen = h.Inherited.Chosen
		}
		// A member that asks has no disk ID yet, so a random one is checked.
		migrate.Serve(r, chosen, n.cfg.etcdPaths(), func(m uint64) error { return n.checkPeer(ids.NodeID(m), bootstrap.RandomID()) })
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
// and added a new one with its peer URLs. Only the cluster can tell, since the old data is still there.
func wasAddedAgain(c *Config, id bootstrap.Identity) bool {
	if c.FS != nil || c.InitialClusterState != ClusterExisting {
		return false
	}
	if _, err := os.Stat(c.etcdPaths().Member); err == nil {
		return false
	}
	if c.discover() != nil {
		return false // a member with data starts whatever DNS says
	}
	replaced, stillMember := bootstrap.Replaced(c.context(), c.bootstrapConfig(), id)
	if stillMember {
		makeMemberDir(c)
	}
	return replaced
}
