package migrate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/grpc/credentials"
)

// DataDir is the data directory of a node whose engines are not open yet. It must be on the machine's file system.
type DataDir struct {
	Target
	Etcd            etcddir.Paths
	ForceNewCluster bool
	// CheckSplits validates Splits. They matter, and are checked, only if there is something to migrate.
	CheckSplits func() *flagerr.Error
	// Listen returns the peer listener, for as long as a migration needs it.
	Listen func() (net.Listener, credentials.TransportCredentials, error)
	// Salvage is node.SalvageFunc. It may be nil.
	Salvage func(ctx context.Context, dir, scratch string, log *zap.Logger, progress func(int64), use func(*backup.Snapshot) error) error
	// ForcedSettings returns the settings of a cluster that is forced from a catalog, and from the writes up to a revision.
	ForcedSettings func(k *catalog.Catalog, lastWrite ids.Revision) map[string][]byte
}

// Prepare replaces the node's state if the operator has asked for that: by providing an etcd member/, or with
// --force-new-cluster. If the etcd member imports nothing and has to join the migrated cluster instead, Prepare
// returns the other members.
func (d *DataDir) Prepare(ctx context.Context) (join []*pontoonpb.EtcdMember, err error) {
	if join, err = d.replaceIfAsked(ctx); err != nil {
		return nil, err
	}
	return join, OpenError(d.DataDir, d.recordForceFlag())
}

func (d *DataDir) replaceIfAsked(ctx context.Context) (join []*pontoonpb.EtcdMember, err error) {
	if err := Resume(d.DataDir, d.Logger); err != nil {
		return nil, OpenError(d.DataDir, err)
	}
	hasData := HasData(vfs.Default, d.DataDir)
	wanted, err := Inspect(d.DataDir, d.Etcd, hasData)
	switch {
	case err != nil:
		return nil, err
	case wanted:
		err = Replace(d.DataDir, d.Logger, func(staging string) (err error) {
			join, err = d.migrateTo(ctx, staging)
			return err
		})
		return join, OpenError(d.DataDir, err)
	case d.ForceNewCluster && hasData:
		return nil, d.forceNewCluster(ctx)
	}
	return nil, nil
}

// migrateTo imports etcd's data into a staging directory.
func (d *DataDir) migrateTo(ctx context.Context, staging string) (join []*pontoonpb.EtcdMember, err error) {
	if err := d.CheckSplits(); err != nil {
		return nil, err
	}
	if err := Remember(staging, d.Etcd); err != nil {
		return nil, err
	}
	l, creds, err := d.Listen()
	if err != nil {
		return nil, err
	}
	var peers []*pontoonpb.EtcdMember
	for i, m := range d.InitialCluster {
		if m.Name != d.ListedName { // any distinct ID will do
			peers = append(peers, &pontoonpb.EtcdMember{Id: uint64(i + 1), Name: m.Name, PeerUrls: m.PeerURLs})
		}
	}
	self, chosen, err := Run(ctx, Config{
		Paths: d.Etcd, Alone: d.ForceNewCluster, Peers: peers, Listener: l, Credentials: creds,
		Dial: d.Dialer.Dial, Diagnose: d.Dialer.Diagnose, Logger: d.Logger,
		Import: func(ctx context.Context, self uint64, chosen *pontoonpb.EtcdState, from restore.Source) error {
			if err := d.CheckNotExcluded(from.Header().Settings); err != nil {
				return err
			}
			i := bootstrap.Inherit(&d.Config, chosen.ClusterId, self, chosen.Members)
			i.Chosen, i.Lossy = chosen, d.ForceNewCluster || chosen.Term <= 1 // etcd's first election is in term 2
			return d.importStaged(ctx, staging, from, i)
		},
	})
	if err != nil || bootstrap.Bootstraps(find(chosen, self)) {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(chosen.Members), func(m *pontoonpb.EtcdMember) bool { return m.Id == self }), nil
}

// forceNewCluster replaces the node's data by a cluster of one with the same keys, member ID and cluster ID.
func (d *DataDir) forceNewCluster(ctx context.Context) error {
	id, members, others, err := d.hasPeers()
	if err != nil || !others {
		return OpenError(d.DataDir, err)
	}
	if err := d.CheckForce(ctx, id, members); err != nil {
		return err
	}
	if err := d.checkForceFlagIsNew(); err != nil {
		return err
	}
	if d.Salvage == nil {
		return flagerr.Invalid("force-new-cluster", "is not supported without Config.Salvage")
	}
	d.Logger.Warn("forcing a new cluster of this member alone: writes that it has not received, or cannot prove complete, are lost; " +
		"remove --force-new-cluster before you add members")
	err = Replace(d.DataDir, d.Logger, func(staging string) error {
		file, lastWrite, err := d.salvageOwn(ctx, staging)
		if err != nil {
			return err
		}
		snapshot, err := restore.OpenEtcd(ctx, file, restore.EtcdOptions{})
		if err != nil {
			return err
		}
		defer snapshot.Close()
		from, err := d.keepSettings(snapshot, lastWrite)
		if err != nil {
			return err
		}
		self := &pontoonpb.EtcdMember{Id: uint64(id.Node), Name: id.Name, PeerUrls: d.PeerURLs}
		return d.importStaged(ctx, staging, from, bootstrap.Inherit(&d.Config, id.ClusterID, self.Id, []*pontoonpb.EtcdMember{self}))
	})
	if err != nil {
		return fmt.Errorf("failed to force a new cluster: %w", OpenError(d.DataDir, err))
	}
	return nil
}

// hasPeers returns the identity and the member list of a stopped node, and whether its cluster has other members. If it has
// none, the flag may simply have been left in place.
func (d *DataDir) hasPeers() (id bootstrap.Identity, members *memberlist.List, others bool, err error) {
	for _, dir := range []string{EngineDir, PlacementDir} {
		e, err := storage.Open(storage.Config{
			Dir: filepath.Join(d.DataDir, dir), CacheBytes: importCacheBytes, KeepGarbage: true, Logger: d.Logger,
		})
		if err != nil {
			return id, nil, false, err
		}
		known := true
		if dir == EngineDir {
			id, known, err = bootstrap.LoadIdentity(e)
			if err == nil {
				members, err = id.LoadList(e)
			}
		}
		states, rangesErr := e.Ranges()
		if err = errors.Join(err, rangesErr, e.Close()); err != nil || !known {
			return id, nil, false, err
		}
		for _, s := range states {
			other := func(r ids.ReplicaDesc) bool { return r.Node != id.Node }
			others = others || slices.ContainsFunc(s.Descriptor.Replicas, other)
		}
	}
	knowsPeers := len(id.Peers) > 1
	bootstrappedWithPeers := len(id.Peers) == 0 && len(id.Members) > 1
	listsPeers := knowsPeers || bootstrappedWithPeers
	others = others || listsPeers || id.Removed
	return id, members, others, nil
}

// salvageOwn writes a snapshot of the stopped node's data to a file in staging. It has the cluster's writes up to
// lastWrite. Its own revision does not tell that, because it skips ahead.
func (d *DataDir) salvageOwn(ctx context.Context, staging string) (file string, lastWrite ids.Revision, err error) {
	// Salvage copies a whole directory, and does not work inside it. So it gets one with only the engines.
	source := filepath.Join(staging, "source")
	err = os.Mkdir(source, 0o700)
	for _, dir := range []string{EngineDir, PlacementDir} {
		err = errors.Join(err, os.Symlink(filepath.Join("..", "..", dir), filepath.Join(source, dir)))
	}
	if err != nil {
		return "", 0, err
	}
	file = filepath.Join(staging, "snapshot.db")
	err = d.Salvage(ctx, source, filepath.Join(staging, "scratch"), d.Logger, nil, func(s *backup.Snapshot) error {
		lastWrite = max(s.LastWrite, 1)
		f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		_, err = s.WriteTo(f)
		return errors.Join(err, f.Close())
	})
	return file, lastWrite, err
}
