package bootstrap

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Identity says which node a data directory belongs to. Saving it completes the first start: until then, the other
// data in the directory may be discarded.
type Identity struct {
	ClusterID uint64     `json:"cluster_id"`
	Node      ids.NodeID `json:"node"`
	Name      string     `json:"name"`
	DiskID    uint64     `json:"disk_id"` // random: a wiped disk gets another one
	Members   []Member   `json:"members"` // of the initial cluster, with their addresses
	// List is nil until a node has stored one, and if 0.5.0 was the last to save the identity. Use LoadList and SaveList.
	List *memberlist.List `json:"list,omitempty"`
	// SaveList copies these from List: its voters, its members and its removed nodes. 0.5.0 stored them instead of a list.
	Placement []ids.NodeID `json:"placement"`
	Peers     []Member     `json:"peers,omitempty"`
	Former    []ids.NodeID `json:"former,omitempty"`
	// Rebuilds is the lineage as 0.5.0 stored it. It is no longer updated, and counts only while List is nil.
	Rebuilds uint64 `json:"rebuilds,omitempty"`
	// Advertised is the value of --initial-advertise-peer-urls at the last start. If the node has data, the
	// flag applies only if it has changed since.
	Advertised []string `json:"advertised,omitempty"`
	// Joined is set if the node joined an existing cluster, whose bootstrap its flags do not describe.
	Joined bool `json:"joined,omitempty"`
	// Removed is set, permanently, once the cluster has removed the node.
	Removed bool `json:"removed,omitempty"`
	// AddedAsVoter is set if the node joined as a declared voting member, which waits for its replicas before it serves.
	AddedAsVoter bool `json:"added_as_voter,omitempty"`
	// AwaitsRepairs is set if the node joined in any other way, and so waits for repairs before it is first ready.
	// 0.4.0 does not set it, so nodes that joined under that release do not count as new after an upgrade.
	AwaitsRepairs bool `json:"awaits_repairs,omitempty"`
	// Layout is that of the cluster's Plan.
	Layout uint64 `json:"layout,omitempty"`
	// EnablesAuth is that of the Plan. Only a draft stores it, because the flag has no effect after the bootstrap.
	EnablesAuth bool `json:"enables_auth,omitempty"`
}

// WireID is the cluster ID by which nodes recognize each other. It is also what is stored as the cluster ID,
// and sent to joining nodes, because earlier releases know no layout.
func (id *Identity) WireID() uint64 { return id.ClusterID ^ id.Layout }

// The names of the node-local values.
const (
	identityName = "identity"
	// draftName has the identity of a node that waits to bootstrap. Other nodes may already know its disk ID, so the
	// next start keeps it.
	draftName = "draft"
)

// LoadIdentity reads the identity of a data directory. At the first start there is none, and ok is false.
func LoadIdentity(e *storage.Engine) (id Identity, ok bool, err error) {
	return loadIdentity(e, identityName)
}

func loadIdentity(e *storage.Engine, name string) (id Identity, ok bool, err error) {
	v, ok, err := e.GetNodeValue(name)
	if err != nil || !ok {
		return id, false, err
	}
	if err := json.Unmarshal(v, &id); err != nil {
		return id, false, fmt.Errorf("failed to read the node's identity: %w", err)
	}
	id.ClusterID ^= id.Layout // see WireID
	return id, true, nil
}

// Save stores the identity durably.
func (id *Identity) Save(e *storage.Engine) error { return id.saveAs(e, identityName) }

func (id *Identity) saveAs(e *storage.Engine, name string) error {
	stored := *id
	stored.ClusterID = id.WireID()
	stored.EnablesAuth = id.EnablesAuth && name == draftName
	v, err := json.Marshal(&stored)
	if err != nil {
		return err
	}
	return e.SetNodeValue(name, v)
}

func newIdentity(c *Config, p *Plan) Identity {
	id := Identity{
		ClusterID: p.ClusterID, Node: p.Self, Name: c.Name, DiskID: RandomID(), Members: p.Nodes,
		Advertised: c.PeerURLs, Layout: p.identityLayout(), EnablesAuth: p.EnablesAuth,
	}
	for _, d := range p.Ranges {
		if d.ID == ids.PlacementRange {
			for _, r := range d.Replicas {
				id.Placement = append(id.Placement, r.Node)
			}
		}
	}
	return id
}

// RandomID returns a random ID other than 0.
func RandomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return max(1, binary.BigEndian.Uint64(b[:]))
}
