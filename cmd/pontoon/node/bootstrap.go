package node

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"go.uber.org/zap"
)

// NewBootstrap describes a new cluster, from a validated configuration.
func NewBootstrap(c *Config) (*bootstrap.Plan, error) { return c.plan(nil) }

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
