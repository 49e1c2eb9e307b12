package bootstrap

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// The node-local values that name further rejected nodes.
const (
	// excludedName has removed nodes that the identity of 0.5.0 may lack. It is no longer updated, but a removal
	// is permanent, so what it has stays true until ResetList.
	excludedName = "excluded"
	// recoveryName is written by package recovery, before it declares the lost nodes in the member list.
	recoveryName = "recovery"
)

// LoadList returns the member list, with all that 0.5.0 or an interrupted recovery has stored outside of it.
func (id *Identity) LoadList(e *storage.Engine) (*memberlist.List, error) {
	l := id.List
	if l == nil {
		l = &memberlist.List{Lineage: id.Rebuilds, Voters: id.Placement}
		members := id.Peers
		if len(members) == 0 {
			members = id.Members
		}
		for _, m := range members {
			l.Nodes = append(l.Nodes, placement.NodeInfo{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, DiskID: m.DiskID})
		}
	}
	var excluded []ids.NodeID
	var recovery struct{ Lost []ids.NodeID }
	if err := errors.Join(readJSON(e, excludedName, &excluded), readJSON(e, recoveryName, &recovery)); err != nil {
		return nil, fmt.Errorf("failed to read the removed nodes: %w", err)
	}
	return l.Without(id.Former, nil).Without(excluded, recovery.Lost), nil
}

func readJSON(e *storage.Engine, name string, into any) error {
	value, _, err := e.GetNodeValue(name)
	if err != nil || len(value) == 0 {
		return err
	}
	return json.Unmarshal(value, into)
}

// SaveList stores the identity with a member list.
func (id *Identity) SaveList(e *storage.Engine, l *memberlist.List) error {
	id.List = l
	id.Placement = l.Voters
	id.Former = l.Removed()
	id.Removed = id.Removed || slices.Contains(id.Former, id.Node)
	id.Peers = nil
	// Without Peers, the next start tells others that this node has never been part of a running cluster.
	if slices.ContainsFunc(l.Nodes, func(m placement.NodeInfo) bool { return m.DiskID != 0 }) {
		for _, m := range l.Members() {
			id.Peers = append(id.Peers, Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, DiskID: m.DiskID})
		}
	}
	return id.Save(e)
}

// ResetList replaces the member list with one that rejects no node, and has only this node and the given voter.
func (id *Identity) ResetList(e *storage.Engine, voter ids.NodeID) error {
	id.Removed = false
	l := &memberlist.List{Voters: []ids.NodeID{voter}}
	for _, node := range slices.Compact([]ids.NodeID{id.Node, voter}) {
		l.Nodes = append(l.Nodes, placement.NodeInfo{ID: node})
	}
	return errors.Join(id.SaveList(e, l), e.SetNodeValue(excludedName, nil), e.SetNodeValue(recoveryName, []byte("{}")))
}
