package reconcile

import (
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// Hosts presents a node's data ranges and its placement replica as one set of Replicas.
type Hosts struct {
	Ranges          *rangegroup.Host
	Placement       *placement.Service
	PlacementGroups *multiraft.Host
}

func newReplica(d *ids.Descriptor, s multiraft.Status) Replica {
	r := Replica{Desc: d, ID: s.Replica, Stopped: s.Stopped, Applied: s.Applied}
	if d != nil {
		r.Leader, _ = d.NodeOf(s.Leader)
	}
	return r
}

// All implements Replicas.
func (h Hosts) All() []Replica {
	statuses := h.Ranges.Statuses()
	all := make([]Replica, 0, len(statuses)+1)
	for i := range statuses {
		all = append(all, newReplica(statuses[i].Descriptor, statuses[i].Raft))
	}
	if own, ok := h.Get(ids.PlacementRange); ok {
		all = append(all, own)
	}
	return all
}

// Get implements Replicas.
func (h Hosts) Get(id ids.RangeID) (Replica, bool) {
	if g := h.PlacementGroups.Group(id); g != nil {
		return newReplica(g.Descriptor(), g.Status()), true
	}
	s, ok := h.Ranges.Status(id)
	return newReplica(s.Descriptor, s.Raft), ok
}

// Delete implements Replicas.
func (h Hosts) Delete(id ids.RangeID, replica ids.ReplicaID) {
	if id == ids.PlacementRange {
		h.Placement.Removed(replica, func() error { return h.PlacementGroups.Remove(id) })
		return
	}
	h.Ranges.Removed(id, replica)
}

// Outlived implements Replicas.
func (h Hosts) Outlived(id ids.RangeID, by *ids.Descriptor) error { return h.Ranges.Outlived(id, by) }

// LearnChange implements Replicas.
func (h Hosts) LearnChange(d *ids.Descriptor) {
	if g := h.PlacementGroups.Group(d.ID); g != nil {
		g.LearnChange(d)
		return
	}
	h.Ranges.LearnChange(d)
}
