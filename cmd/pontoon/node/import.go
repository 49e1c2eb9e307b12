package node

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// HasData reports whether the data directory has the data of a node, or a complete import.
func (c *Config) HasData() bool { return migrate.HasData(c.disk(), c.DataDir) }

// MustJoin reports whether a running cluster at the Join addresses confirms that this node, with an empty data
// directory, can enter it only as a new member. An import would then be discarded.
func MustJoin(ctx context.Context, c *Config) bool {
	return bootstrap.MustJoin(ctx, c.bootstrapConfig())
}

// Import writes a history, such as an etcd snapshot, to the data directory, for this node's first start in a new
// cluster. Every node of that cluster must import the same history with the same flags. progress may be nil.
func Import(
	ctx context.Context, c *Config, from restore.Source, progress func(restore.Progress),
) (*restore.Result, error) {
	if err := c.CheckImport(); err != nil {
		return nil, err
	}
	if err := c.discover(); err != nil {
		return nil, err
	}
	return c.importTarget().Import(ctx, from, nil, progress)
}

// Restore is Import, except that the data directory also keeps the membership. As after `etcdutl snapshot
// restore`, the node then ignores its --initial-… flags.
func Restore(
	ctx context.Context, c *Config, from restore.Source, progress func(restore.Progress),
) (*restore.Result, error) {
	if err := c.CheckImport(); err != nil {
		return nil, err
	}
	b, err := NewBootstrap(c)
	if err != nil {
		return nil, err
	}
	var members []*pontoonpb.EtcdMember
	for _, m := range b.Nodes {
		members = append(members, &pontoonpb.EtcdMember{Id: uint64(m.ID), Name: m.Name, PeerUrls: m.PeerURLs})
	}
	t := c.importTarget()
	return t.Import(ctx, from, bootstrap.Inherit(&t.Config, b.ClusterID, uint64(b.Self), members), progress)
}

func (c *Config) importTarget() *migrate.Target {
	return &migrate.Target{
		Config: *c.bootstrapConfig(), FS: c.FS, DiskFree: c.DiskFree, Labels: c.Labels, AllowExcluded: c.AllowExcludedReplicas,
	}
}

// CheckNotExcluded reports whether the placement rules in the settings of an import allow this node.
func (c *Config) CheckNotExcluded(settings map[string][]byte) error {
	return c.importTarget().CheckNotExcluded(settings)
}

// CheckImport reports whether the flags and the data directory allow an import. Import also calls it.
func (c *Config) CheckImport() error {
	for _, check := range []func() *ConfigError{c.checkIdentity, c.checkCluster, c.checkSplits} {
		if err := check(); err != nil {
			return err
		}
	}
	if c.Joins() {
		return invalid("import", "applies only to a new cluster, but this node is joining one that has data").
			Fix("remove the flag: the node gets its data from its peers")
	}
	if c.HasData() {
		return invalid("data-dir", "%s already has data", c.DataDir).
			Fix("use a directory that is empty or does not exist")
	}
	if c.hasEtcd() {
		return invalid("data-dir", "%s has the data of an etcd member", c.DataDir).
			Fix("to migrate it in place, start the server on it without --import; to import other data, use an empty directory")
	}
	names, err := c.disk().List(c.DataDir)
	if err == nil && slices.Contains(names, importDir) {
		return nil // an earlier import did not finish
	}
	return c.checkDataDir()
}
