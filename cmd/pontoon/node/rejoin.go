package node

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
	"go.uber.org/zap"
)

// ErrAnew stops a node that can enter its cluster only as a new member. Start it again with the same Config, but with
// InitialClusterState set to ClusterExisting.
var ErrAnew = bootstrap.ErrRejoin

// SameForAll reports whether all nodes can share these flags, because they say both how to bootstrap the cluster and
// how to join it.
func (c *Config) SameForAll() bool { return len(c.InitialCluster) > 0 && len(c.Join) > 0 }

// Joins reports whether a node with an empty data directory joins a cluster, instead of bootstrapping one.
func (c *Config) Joins() bool {
	if c.InitialClusterState == ClusterExisting || len(c.Join) == 0 {
		return c.InitialClusterState == ClusterExisting
	}
	listed := slices.ContainsFunc(c.InitialCluster, func(m Member) bool { return m.Name == c.Name })
	return !listed || c.wasMember()
}

// removedPrefix begins the names of directories with the data of removed nodes.
const removedPrefix = "removed-"

// wasMember reports whether a removed node's data was moved aside here. Then a cluster with data exists, and this node
// must not bootstrap a new one, even if no other node responds.
func (c *Config) wasMember() bool {
	names, err := c.disk().List(c.DataDir)
	aside := func(name string) bool { return strings.HasPrefix(name, removedPrefix) }
	return err == nil && slices.ContainsFunc(names, aside)
}

// moveAside moves the data of a removed node to a directory below the data directory, and opens an empty
// engine. Only an operator deletes the old data.
func (e *engines) moveAside() error {
	c, disk := e.cfg, e.cfg.disk()
	err := e.data.Close()
	e.data = nil
	if err != nil {
		return err
	}
	into, err := migrate.MoveAside(disk, c.DataDir, removedPrefix)
	if err != nil {
		return c.openError(err)
	}
	c.Logger.Warn("this node was removed from the cluster and is rejoining as a new "+
		"node; its old data can be deleted", zap.String("old-data", into))
	return e.openData()
}
