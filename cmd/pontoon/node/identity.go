package node

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// identity says which node a data directory belongs to. It is written once, at the first start, before other
// data in the directory count.
type identity struct {
	ClusterID uint64          `json:"cluster_id"`
	Node      ids.NodeID      `json:"node"`
	Name      string          `json:"name"`
	DiskID    uint64          `json:"disk_id"`   // random: a wiped disk gets another one
	Members   []BootstrapNode `json:"members"`   // of the initial cluster, with their addresses
	Placement []ids.NodeID    `json:"placement"` // nodes of the placement group, as last seen
	// Rebuilds is how many recoveries had rebuilt the placement group by then.
	Rebuilds uint64 `json:"rebuilds,omitempty"`
	// Peers are all nodes as last seen. The next start needs their addresses.
	Peers []BootstrapNode `json:"peers,omitempty"`
	// Advertised is the value of --initial-advertise-peer-urls at the last start. If the node has data, the
	// flag counts only if it has changed since.
	Advertised []string `json:"advertised,omitempty"`
	// Joined says that the node joined an existing cluster. So no flags describe how that cluster began.
	Joined bool `json:"joined,omitempty"`
	// Removed says that the cluster has removed the node. This is final.
	Removed bool `json:"removed,omitempty"`
	// AddedAsVoter says that the node joined as a declared voting member: see awaitFirstReplicas.
	AddedAsVoter bool `json:"added_as_voter,omitempty"`
	// Layout is that of the cluster's Bootstrap.
	Layout uint64 `json:"layout,omitempty"`
}

// wireID is the cluster id by which nodes recognize each other. It is also what is stored as the cluster id,
// and sent to joining nodes, because earlier releases know no layout.
func (id *identity) wireID() uint64 { return id.ClusterID ^ id.Layout }

// The names of the node-local values.
const (
	identityName    = "identity"
	incarnationName = "incarnation"
	// draftName is the key of the identity of a node that waits to found a cluster. Other nodes may know its
	// disk id already, so the next start continues with it.
	draftName = "draft"
)

// loadIdentity reads the identity of a data directory. At the first start there is none, and ok is false.
func loadIdentity(e *storage.Engine) (id identity, ok bool, err error) {
	return loadValue(e, identityName)
}

func loadValue(e *storage.Engine, name string) (id identity, ok bool, err error) {
	v, ok, err := e.GetNodeValue(name)
	if err != nil || !ok {
		return id, false, err
	}
	if err := json.Unmarshal(v, &id); err != nil {
		return id, false, fmt.Errorf("failed to read the node's identity: %w", err)
	}
	id.ClusterID ^= id.Layout // see wireID
	return id, true, nil
}

func (id *identity) save(e *storage.Engine) error { return id.saveAs(e, identityName) }

func (id *identity) saveAs(e *storage.Engine, name string) error {
	stored := *id
	stored.ClusterID = id.wireID()
	v, err := json.Marshal(&stored)
	if err != nil {
		return err
	}
	return e.SetNodeValue(name, v)
}

// newIdentity makes the identity of a node at its first start.
func newIdentity(c *Config, b *Bootstrap) identity {
	id := identity{
		ClusterID: b.ClusterID, Node: b.Self, Name: c.Name, DiskID: randomID(), Members: b.Nodes,
		Advertised: urlStrings(c.AdvertisePeerURLs), Layout: b.layout ^ b.salt,
	}
	for _, d := range b.Ranges {
		if d.ID == ids.PlacementRange {
			for _, r := range d.Replicas {
				id.Placement = append(id.Placement, r.Node)
			}
		}
	}
	return id
}

// nextIncarnation counts the processes that have run on a data directory, and returns the number of this one.
func nextIncarnation(e *storage.Engine) (uint64, error) {
	v, ok, err := e.GetNodeValue(incarnationName)
	if err != nil {
		return 0, err
	}
	n := uint64(0)
	if ok && len(v) == 8 {
		n = binary.BigEndian.Uint64(v)
	}
	n++
	return n, e.SetNodeValue(incarnationName, binary.BigEndian.AppendUint64(nil, n))
}

func randomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return max(1, binary.BigEndian.Uint64(b[:]))
}

// IdentityOf returns the node to which a data directory belongs.
func IdentityOf(c *Config) (ids.NodeID, error) {
	e, err := storage.Open(storage.Config{Dir: c.EngineDir(), FS: c.FS, Logger: c.Logger})
	if err != nil {
		return 0, err
	}
	id, ok, err := loadIdentity(e)
	if err == nil && !ok {
		err = errors.New("the data directory has no node identity")
	}
	return id.Node, errors.Join(err, e.Close())
}
