package node

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/listener"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/migrate"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// All nodes of a cluster can have the same flags: --initial-cluster lists the nodes that found it, and --join
// has an address of it. Each node then finds out by itself what to do:
//
//	its data directory     what it does
//	has data               continues, whatever the flags are
//	is empty               is listed, and no other listed node has data: founds the cluster
//	                       is not listed, or was removed: joins as a new node
//	                       has had another disk: refuses to start until it is removed
//	is of a removed node   puts the directory aside, and joins as a new node

// ErrAnew ends a node that can only join its cluster as a new one. Start it again with the same Config, but
// with InitialClusterState set to ClusterExisting.
var ErrAnew = errors.New("this node is no longer a member of the cluster: it must join as a new node")

// SameForAll reports whether the flags are those of all nodes: they say both how to found the cluster and how
// to join it.
func (c *Config) SameForAll() bool { return len(c.InitialCluster) > 0 && len(c.Join) > 0 }

// Joins reports whether a node with an empty data directory joins a cluster, instead of founding one.
func (c *Config) Joins() bool {
	if c.InitialClusterState == ClusterExisting || len(c.Join) == 0 {
		return c.InitialClusterState == ClusterExisting
	}
	listed := slices.ContainsFunc(c.InitialCluster, func(m Member) bool { return m.Name == c.Name })
	return !listed || c.wasMember()
}

// mayFoundAlone returns when the only node of --initial-cluster may found the cluster. All other nodes join
// it. So if one of them answers at --join, there are data, and this node's disk was lost.
func (bs bootstrapper) mayFoundAlone() error {
	c := &bs.n.cfg
	if !c.SameForAll() || len(c.InitialCluster) > 1 {
		return nil
	}
	parent := c.context()
	for {
		ctx, cancel := context.WithTimeout(parent, askTimeout)
		answers := bs.askEach(ctx, c.Join)
		cancel()
		for _, err := range answers {
			switch {
			case refusedForGood(err):
				return bs.alreadyBootstrapped(err)
			case err == nil, status.Code(err) == codes.NotFound:
				return ErrAnew
			}
		}
		if len(answers) == 0 {
			return nil
		}
		bs.n.log.Warn("a cluster exists, but cannot confirm yet whether this node is a member",
			zap.Errors("answers", answers))
		if !clock.Sleep(parent, time.Second) {
			return parent.Err()
		}
	}
}

// askEach asks the nodes at some addresses to introduce this one, and returns the answers of those that run.
// A name may have the addresses of all nodes, also of this one, which does not answer yet.
func (bs bootstrapper) askEach(ctx context.Context, addrs []string) (answers []error) {
	c := &bs.n.cfg
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: urlStrings(c.AdvertisePeerURLs)}
	var (
		mu sync.Mutex
		wg sync.WaitGroup
	)
	ask := func(addr string, opts ...grpc.DialOption) {
		wg.Go(func() {
			var err error
			if c.Introduce != nil {
				_, err = c.Introduce(ctx, addr, req)
			} else {
				_, err = c.askDoor(ctx, addr, req, opts...)
			}
			// A node that rejects the handshake runs, and may have data.
			if err != nil && rejection.Of(err) == nil && !rejection.TLSFailed(err) {
				return // not by a node
			}
			mu.Lock()
			defer mu.Unlock()
			answers = append(answers, err)
		})
	}
	for _, addr := range addrs {
		at, _ := c.hostOf(addr)
		host, port, err := net.SplitHostPort(at)
		if c.Introduce != nil || err != nil || strings.HasPrefix(at, listener.SocketPrefix) {
			ask(addr)
			continue
		}
		ips, _ := net.DefaultResolver.LookupHost(ctx, host) // a name without addresses has no nodes
		for _, ip := range ips {
			ask(addr, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
			}))
		}
	}
	wg.Wait()
	return answers
}

// removedPrefix begins the names of directories with the data of removed nodes.
const removedPrefix = "removed-"

// wasMember reports whether the data of a removed node were put aside here. Then there is a cluster with
// data, and this node must not found a new one, even if no other node answers.
func (c *Config) wasMember() bool {
	names, err := c.disk().List(c.DataDir)
	aside := func(name string) bool { return strings.HasPrefix(name, removedPrefix) }
	return err == nil && slices.ContainsFunc(names, aside)
}

// putAside moves the data of a removed node to a directory below the data directory, and opens an empty
// engine. Only an operator deletes the old data.
func (bs bootstrapper) putAside() error {
	n := bs.n
	c, disk := &n.cfg, n.cfg.disk()
	err := n.data.Close()
	n.data = nil
	if err != nil {
		return err
	}
	into, err := migrate.MoveAside(disk, c.DataDir, removedPrefix)
	if err != nil {
		return c.openError(err)
	}
	n.log.Warn("this node was removed from the cluster and is rejoining as a new "+
		"node; its old data can be deleted", zap.String("old-data", into))
	return n.openData()
}

// openFirst gives an empty data directory its identity.
func (bs bootstrapper) openFirst() (err error) {
	n, c := bs.n, &bs.n.cfg
	history, err := loadImported(n.data)
	if err != nil {
		return err
	}
	inherited := history.inherited()
	if inherited == nil {
		if err := c.checkBootstrapping(); err != nil {
			return err
		}
	}
	if err := n.openPlacementEngine(); err != nil {
		return err
	}
	if inherited != nil {
		n.address.set(inherited.peerURLs(c))
		return bs.draft(history)
	}
	if c.Joins() {
		if history != nil && !c.SameForAll() {
			return history.mismatch(c)
		}
		if err := bs.clearUnfounded(nil, history.firstTerm()); err != nil {
			return err
		}
		if n.id, err = bs.introduce(); err != nil {
			return err
		}
		n.known, n.saved = n.id, true
		n.address.set(n.id.Advertised)
		return n.id.save(n.data)
	}
	if err := bs.mayFoundAlone(); err != nil {
		return err
	}
	n.address.set(urlStrings(c.AdvertisePeerURLs))
	return bs.draft(history)
}
