package node

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// BootstrapNode is one node of a new cluster.
type BootstrapNode struct {
	ID       ids.NodeID
	Name     string
	PeerURLs []string // sorted
	// DiskID is 0, because the nodes of a new cluster have not registered yet.
	DiskID uint64 `json:",omitempty"`
}

// Bootstrap describes a new cluster. Every node computes the same one from the same configuration, without contacting
// the others. Nodes that were started with different values reject each other's connections.
type Bootstrap struct {
	ClusterID uint64
	Self      ids.NodeID
	Nodes     []BootstrapNode   // in order of name
	Ranges    []*ids.Descriptor // in order of ID: placement, system, then the user ranges in key order
}

// NewBootstrap computes the description of a new cluster from a validated configuration.
func NewBootstrap(c *Config) (*Bootstrap, error) {
	p, err := c.plan(nil)
	if err != nil {
		return nil, err
	}
	b := &Bootstrap{ClusterID: p.ClusterID, Self: p.Self, Ranges: p.Ranges}
	for _, m := range p.Nodes {
		b.Nodes = append(b.Nodes, BootstrapNode(m))
	}
	return b, nil
}

// Local returns the initial states of this node's replicas. placement is nil if it has no replica of the placement group.
func (b *Bootstrap) Local() (placement *storage.RangeState, ranges []storage.RangeState) {
	return (&bootstrap.Plan{Self: b.Self, Ranges: b.Ranges}).Local()
}

// plan computes the new cluster. h is nil if it starts empty.
func (c *Config) plan(h *bootstrap.History) (*bootstrap.Plan, error) {
	if h.Inheritance() == nil {
		if err := c.discover(); err != nil {
			return nil, err
		}
	}
	return bootstrap.NewPlan(c.bootstrapConfig(), h)
}

// bootstrapConfig copies the flags of the first start. Call discover first, where DNS may have the initial cluster.
func (c *Config) bootstrapConfig() *bootstrap.Config {
	b := &bootstrap.Config{
		Name: c.Name, DataDir: c.DataDir, PeerURLs: urlStrings(c.AdvertisePeerURLs), ListedName: c.listedName(),
		Token: c.InitialClusterToken, Splits: c.InitialSplits, Replicas: c.Replicas, Join: c.Join, Expect: c.BootstrapExpect,
		DiscoverySRV: c.DiscoverySRV, SameForAll: c.SameForAll(), Dialer: c.dialer(), Logger: c.Logger,
		Auth: c.InitialRootPasswordFile != "", Published: c.publishedPeers, PublishedAs: c.PublishMembers,
	}
	for _, m := range c.InitialCluster {
		b.InitialCluster = append(b.InitialCluster, bootstrap.Member{Name: m.Name, PeerURLs: m.PeerURLs})
	}
	return b
}

func (c *Config) dialer() bootstrap.Dialer {
	d := bootstrap.Dialer{
		TLS:      func() (*tls.Config, *tlsserve.Trust, error) { return c.tls().PeerDial(zap.NewNop()) },
		Secure:   len(c.AdvertisePeerURLs) > 0 && listener.Secure(c.AdvertisePeerURLs[0]),
		Override: c.Introduce, NoAddresses: c.Introduce == nil && c.Transport != nil,
	}
	if c.Introduce == nil {
		d.LookupHost = net.DefaultResolver.LookupHost
	}
	return d
}

// bootstrapCluster starts the services of a new cluster's node. If it has peers, that happens in the background, once
// they have been probed for data.
func (n *Node) bootstrapCluster() error {
	commit := func() error {
		if n.boot.Plan.EnablesAuth {
			if _, err := n.cfg.readRootPassword(); err != nil {
				return err
			}
		}
		if err := n.boot.Commit(); err != nil {
			return err
		}
		n.registrar.stored.Store(&n.id)
		return n.startServices()
	}
	if !n.boot.Plan.HasPeers() {
		return commit()
	}
	n.pendingRaft.Hold()
	if err := n.net.Start(); err != nil {
		return err
	}
	n.spawn(func(ctx context.Context) {
		register := func(ctx context.Context) error { return n.client.RegisterNode(ctx, n.registrar.info()) }
		err := n.boot.Wait(ctx, n.net, &n.rejectedBy, register)
		if err == nil {
			err = commit()
		}
		if err != nil && ctx.Err() == nil {
			n.fail(err)
		}
	})
	return nil
}
