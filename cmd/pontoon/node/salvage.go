package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/migrate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// Origin says which node and cluster a data directory belongs to.
type Origin struct {
	ClusterID uint64
	Node      ids.NodeID
	Name      string
	Removed   bool
	// Disks are the disk ids of the node and its peers. They tell apart clusters that were bootstrapped with
	// the same flags, and so have the same cluster id.
	Disks map[ids.NodeID]uint64
}

// OriginOf reads the origin from the data engine of a node that is not running.
func OriginOf(data *storage.Engine) (Origin, error) {
	id, ok, err := loadIdentity(data)
	if err == nil && !ok {
		err = errors.New("it has no node identity")
	}
	o := Origin{id.ClusterID, id.Node, id.Name, id.Removed, map[ids.NodeID]uint64{id.Node: id.DiskID}}
	for _, m := range slices.Concat(id.Members, id.Peers) {
		if m.DiskID != 0 && m.ID != id.Node {
			o.Disks[m.ID] = m.DiskID
		}
	}
	return o, err
}

// Readmit changes a copy of a node's data engine so that the node starts even if it was removed, and looks for
// the placement group on the given node. Salvage runs nodes on such copies.
func Readmit(data *storage.Engine, placement ids.NodeID) error {
	id, _, err := loadIdentity(data)
	if err != nil {
		return err
	}
	id.Removed, id.Placement, id.Peers = false, []ids.NodeID{placement}, nil
	id.AddedAsVoter = false // salvage adds no replicas, so a new member would wait for its votes forever
	return id.save(data)
}

// The rest is what a node can do on its own after quorum is lost: it salvages its own replicas.

// SalvageFunc passes a snapshot of the replicas in a stopped node's data directory to use. It works in scratch,
// and fails with the missing ranges unless the node has a replica of each. progress may be nil.
type SalvageFunc func(
	ctx context.Context, dir, scratch string, progress func(read int64), use func(*backup.Snapshot) error,
) error

// forceNewCluster replaces the node's data by a cluster of one with the same keys, member ID and cluster ID.
func forceNewCluster(c *Config) error {
	id, others, err := hasPeers(c)
	if err != nil || !others {
		return c.openError(err)
	}
	if c.Salvage == nil {
		return invalid("force-new-cluster", "is not supported without Config.Salvage")
	}
	c.Logger.Warn("forcing a new cluster of this member alone: writes that it has not received are lost, " +
		"and so are quotas, balance settings and backup schedules; remove --force-new-cluster before you add members")
	err = migrate.Replace(c.DataDir, c.Logger, func(staging string) error {
		file, err := salvageOwn(c, staging)
		if err != nil {
			return err
		}
		from, err := restore.OpenEtcd(c.context(), file, restore.EtcdOptions{})
		if err != nil {
			return err
		}
		defer from.Close()
		self := &pontoonpb.EtcdMember{Id: uint64(id.Node), Name: id.Name, PeerUrls: urlStrings(c.AdvertisePeerURLs)}
		return importStaged(c.context(), c, staging, from, inherit(c, id.ClusterID, self.Id, []*pontoonpb.EtcdMember{self}))
	})
	if err != nil {
		return fmt.Errorf("failed to force a new cluster: %w", c.openError(err))
	}
	return nil
}

// hasPeers returns the identity of a stopped node, and whether its cluster has other members. If it has none, the
// flag may simply have been left in place.
func hasPeers(c *Config) (id identity, others bool, err error) {
	for _, dir := range []string{c.EngineDir(), c.PlacementDir()} {
		e, err := storage.Open(storage.Config{Dir: dir, CacheBytes: importCacheBytes, Logger: c.Logger})
		if err != nil {
			return id, false, err
		}
		known := true
		if dir == c.EngineDir() {
			id, known, err = loadIdentity(e)
		}
		states, rangesErr := e.Ranges()
		if err = errors.Join(err, rangesErr, e.Close()); err != nil || !known {
			return id, false, err
		}
		for _, s := range states {
			other := func(r ids.ReplicaDesc) bool { return r.Node != id.Node }
			others = others || slices.ContainsFunc(s.Descriptor.Replicas, other)
		}
	}
	return id, others || id.Removed || len(id.Peers) > 1 || len(id.Peers) == 0 && len(id.Members) > 1, nil
}

// salvageOwn writes a snapshot of the stopped node's data to a file in staging.
func salvageOwn(c *Config, staging string) (file string, err error) {
	// Salvage copies a whole directory, and does not work inside it. So it gets one with only the engines.
	source := filepath.Join(staging, "source")
	err = os.Mkdir(source, 0o700)
	for _, dir := range []string{engineDir, placementDir} {
		err = errors.Join(err, os.Symlink(filepath.Join("..", "..", dir), filepath.Join(source, dir)))
	}
	if err != nil {
		return "", err
	}
	file = filepath.Join(staging, "snapshot.db")
	return file, c.Salvage(c.context(), source, filepath.Join(staging, "scratch"), nil, func(s *backup.Snapshot) error {
		f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		_, err = s.WriteTo(f)
		return errors.Join(err, f.Close())
	})
}

// localSnapshot returns the function that takes a snapshot of the running node's own replicas, or nil.
func localSnapshot(n *Node) func(context.Context, string, func(int64), func(*backup.Snapshot) error) error {
	if n.cfg.Salvage == nil || n.cfg.FS != nil {
		return nil
	}
	return func(ctx context.Context, dir string, progress func(int64), use func(*backup.Snapshot) error) error {
		n.log.Warn("quorum is lost, so a snapshot is taken of this node's replicas alone; it may lack the latest writes",
			zap.String("scratch-dir", dir))
		// The placement engine is copied last, so that it knows every revision and range of the other one.
		source := &Config{DataDir: filepath.Join(dir, "source")}
		if err := n.data.CopyTo(ctx, source.EngineDir()); err != nil {
			return err
		}
		if err := n.placementEngine.CopyTo(ctx, source.PlacementDir()); err != nil {
			return err
		}
		return n.cfg.Salvage(ctx, source.DataDir, filepath.Join(dir, "scratch"), progress, use)
	}
}
