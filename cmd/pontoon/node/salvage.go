package node

import (
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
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
