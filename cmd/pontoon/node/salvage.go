package node

import (
	"context"
	"errors"
	"path/filepath"
	"slices"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// Origin says which node and cluster a data directory belongs to.
type Origin struct {
	ClusterID uint64
	Node      ids.NodeID
	Name      string
	Removed   bool
	// Disks are the disk IDs of the node and its peers. They distinguish clusters that were bootstrapped with the same
	// flags, and so have the same cluster ID.
	Disks map[ids.NodeID]uint64
	// Former are the nodes that it knows to be removed.
	Former []ids.NodeID
}

// OriginOf reads the origin from the data engine of a node that is not running.
func OriginOf(data *storage.Engine) (Origin, error) {
	id, ok, err := bootstrap.LoadIdentity(data)
	if err == nil && !ok {
		err = errors.New("it has no node identity")
	}
	o := Origin{id.ClusterID, id.Node, id.Name, id.Removed, map[ids.NodeID]uint64{id.Node: id.DiskID}, id.Former}
	for _, m := range slices.Concat(id.Members, id.Peers) {
		if m.DiskID != 0 && m.ID != id.Node {
			o.Disks[m.ID] = m.DiskID
		}
	}
	return o, err
}

// Readmit changes a copy of a node's data engine so that the node starts even if it was removed, accepts removed peers,
// and looks for the placement group on the given node. Salvage runs nodes on such copies.
func Readmit(data *storage.Engine, placement ids.NodeID) error {
	id, _, err := bootstrap.LoadIdentity(data)
	if err != nil {
		return err
	}
	id.AddedAsVoter = false // salvage adds no replicas, so a new member would wait for its votes forever
	return id.ResetList(data, placement)
}

func claimRecorder(n *Node) *claimfile.Recorder {
	return &claimfile.Recorder{
		FS: n.cfg.disk(), Dir: n.cfg.EngineDir(), Incarnation: n.incarnation, Ranges: n.ranges, Sequencer: n.client, Logger: n.log,
		AskLeaders: func(ranges []*ids.Descriptor, got func(rangegroup.Claim)) {
			askForClaims(n.frontend.client, ranges, got)
		},
	}
}

// askForClaims repeats a failed request once, because a node that serves no clients may have cached a former leader.
func askForClaims(client *router.Client, ranges []*ids.Descriptor, got func(rangegroup.Claim)) {
	deliver := func(response *router.Claimed) {
		if response.Err == nil {
			got(response.Claim)
		}
	}
	client.Claims(ranges, func(first *router.Claimed) {
		if moved := new(ids.NotLeaderError); errors.As(first.Err, &moved) {
			client.Claims([]*ids.Descriptor{first.Range}, deliver)
		}
		deliver(first)
	})
}

// SalvageFunc passes a snapshot of the replicas in a stopped node's data directory to use. It works in scratch,
// and fails with the missing ranges unless the node has a replica of each. It logs the writes that it has to drop.
// progress may be nil.
type SalvageFunc func(
	ctx context.Context, dir, scratch string, log *zap.Logger, progress func(read int64), use func(*backup.Snapshot) error,
) error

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
		claims, err := claimRecorder(n).Files() // first, so that the copy has all entries that they rely on
		if err != nil {
			return err
		}
		if err := n.data.CopyTo(ctx, source.EngineDir()); err != nil {
			return err
		}
		for _, f := range claims {
			if err := f.Write(n.cfg.disk(), source.EngineDir()); err != nil {
				return err
			}
		}
		if err := n.placementEngine.CopyTo(ctx, source.PlacementDir()); err != nil {
			return err
		}
		return n.cfg.Salvage(ctx, source.DataDir, filepath.Join(dir, "scratch"), n.log, progress, use)
	}
}
