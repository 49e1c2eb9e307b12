package node

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// vouches lets the node's placement replica vouch for the early entries of its other ranges.
func (n *Node) vouches(replica ids.ReplicaID, term uint64) bool {
	return n.placementGroups.Vouches(ids.PlacementRange, replica, term)
}

// logCheck adapts Config.OnLogWrite to multiraft. It returns nil if there is no such hook.
func (c *Config) logCheck() func(ids.RangeID, []*raftpb.Entry) {
	if c.OnLogWrite == nil {
		return nil
	}
	return func(_ ids.RangeID, entries []*raftpb.Entry) {
		for _, e := range entries {
			_, writes, err := logentry.Decode(e.GetData())
			if err != nil || e.GetType() != raftpb.EntryNormal {
				continue // an entry of another kind
			}
			// Apply reports a malformed write set.
			_ = storage.DecodeWrites(writes, func(_ []byte, v *storage.Version) error {
				c.OnLogWrite(v.Value, v.Mod)
				return nil
			})
		}
	}
}
