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

// The node-local values in which 0.5.0 keeps further rejected nodes. Package recovery writes the second.
const (
	excludedName = "excluded"
	recoveryName = "recovery"
)

// LoadList returns the member list, with all that 0.5.0 has stored before an upgrade or during a rollback.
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

// SaveList stores the identity with a member list, so that 0.5.0 can read it too.
func (id *Identity) SaveList(e *storage.Engine, l *memberlist.List) error {
	id.List, id.Placement, id.Rebuilds, id.Peers, id.Former = l, l.Voters, l.Lineage, nil, l.Removed()
	id.Removed = id.Removed || slices.Contains(id.Former, id.Node)
	// Without Peers, the next start tells others that this node has never been part of a running cluster.
	if slices.ContainsFunc(l.Nodes, func(m placement.NodeInfo) bool { return m.DiskID != 0 }) {
		for _, m := range l.Members() {
			id.Peers = append(id.Peers, Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, DiskID: m.DiskID})
		}
	}
	if err := id.Save(e); err != nil || len(id.Former) == 0 {
		return err
	}
	excluded, _ := json.Marshal(id.Former) // 0.5.0 shortens Former, but not this
	return e.SetNodeValue(excludedName, excluded)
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
