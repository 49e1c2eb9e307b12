package node

import (
	"bytes"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// replicasMax is the largest replication factor.
const replicasMax = 9

// BootstrapNode is one node of a new cluster.
type BootstrapNode struct {
	ID       ids.NodeID
	Name     string
	PeerURLs []string // sorted
	// DiskID is the disk id with which the node has registered, as last seen in the catalog.
	DiskID uint64 `json:",omitempty"`
}

// Bootstrap is the description of a new cluster. Every node computes it from the same configuration, without
// asking the others, and gets the same result. The cluster id and the layout cover all values that went into
// it. So nodes that were started with different values refuse each other's connections.
type Bootstrap struct {
	ClusterID uint64
	Self      ids.NodeID
	Nodes     []BootstrapNode   // in order of name
	Ranges    []*ids.Descriptor // in order of id: placement, system, then the user ranges in key order

	history *importedHistory // with which the cluster begins; nil: it begins empty

	// factor is the value of --replicas. voters and placementVoters are the sizes of the first Raft groups.
	factor, voters, placementVoters int
	// layout identifies these three. It is 0 for the first state that earlier releases compute from the same
	// flags. Nodes combine it with the cluster id when they connect (see identity.wireID), so clients still see
	// the id that etcd would have.
	layout uint64
	// salt is combined with the layout if the cluster id is inherited, and so does not cover the history.
	salt uint64
	// later are inherited members that join after the bootstrap.
	later []placement.NodeInfo
}

// NewBootstrap computes the description of a new cluster from a validated configuration.
func NewBootstrap(c *Config) (*Bootstrap, error) { return newBootstrap(c, nil) }

// newBootstrap computes the description of a new cluster that begins with a history, or empty.
func newBootstrap(c *Config, h *importedHistory) (*Bootstrap, error) {
	if i := h.inherited(); i != nil {
		return i.bootstrap(h)
	}
	if err := c.discover(); err != nil {
		return nil, err
	}
	b := &Bootstrap{history: h}
	for _, m := range c.InitialCluster {
		urls := slices.Clone(m.PeerURLs)
		slices.Sort(urls)
		n := BootstrapNode{ID: memberID(urls, c.InitialClusterToken), Name: m.Name, PeerURLs: urls}
		if n.Name == c.listedName() {
			b.Self = n.ID
		}
		b.Nodes = append(b.Nodes, n)
	}
	if b.Self == 0 {
		return nil, invalid("initial-cluster", "does not list this node, --name=%s", c.Name).Fix("add %s=<its peer URL>", c.Name)
	}
	slices.SortFunc(b.Nodes, func(x, y BootstrapNode) int { return strings.Compare(x.Name, y.Name) })
	for i, n := range b.Nodes {
		if j := slices.IndexFunc(b.Nodes[:i], func(o BootstrapNode) bool { return o.ID == n.ID }); j >= 0 {
			return nil, invalid("initial-cluster", "%s and %s have the same peer URLs", b.Nodes[j].Name, n.Name).
				Fix("give each node its own peer URLs")
		}
	}
	b.ClusterID = clusterID(b.Nodes, c.InitialSplits, h)
	if err := b.place(c.Replicas, c.InitialSplits); err != nil {
		return nil, err
	}
	return b, nil
}

// place computes the first ranges, and their replicas.
func (b *Bootstrap) place(factor int, splits [][]byte) error {
	if err := b.setLayout(factor); err != nil {
		return err
	}
	b.Ranges = b.ranges(splits)
	for _, d := range b.Ranges {
		if err := d.Validate(); err != nil {
			return fmt.Errorf("bootstrap: %w", err)
		}
	}
	return nil
}

// setLayout chooses the sizes of the first Raft groups, as placement would.
func (b *Bootstrap) setLayout(factor int) error {
	if factor < 0 || factor > replicasMax {
		return invalid("replicas", "%d is out of range", factor).
			Fix("expected 1 to %d, or 0 to follow the number of members", replicasMax)
	}
	c := balancer.Cluster{Nodes: make([]balancer.Node, len(b.Nodes))}
	b.voters, b.placementVoters = c.Voters()
	if factor == 0 && b.history != nil && b.history.Layout == 0 && b.history.Inherited == nil {
		return nil // the ranges are on disk already, perhaps from an earlier release; placement adds replicas
	}
	c.Settings = balancer.Settings{Replicas: factor, FollowMembers: true}
	voters, placementVoters := c.Voters()
	if factor != 0 || voters != b.voters || placementVoters != b.placementVoters {
		b.layout = uint64(factor<<16 | voters<<8 | placementVoters)
	}
	if b.history != nil && b.history.Shares != nil {
		b.layout |= sharesLayout
	}
	b.factor, b.voters, b.placementVoters = factor, voters, placementVoters
	return nil
}

// settings returns the first settings of the cluster.
func (b *Bootstrap) settings() map[string][]byte {
	if b.factor == 0 {
		return nil
	}
	return map[string][]byte{placement.BalanceSetting: fmt.Appendf(nil, `{"replicas":%d}`, b.factor)}
}

// memberID computes a member id as etcd does: the first 8 bytes of a hash over the sorted peer URLs and the
// token. So members have the ids that etcd gives them for the same initial cluster.
func memberID(sortedURLs []string, token string) ids.NodeID {
	sum := sha1.Sum([]byte(strings.Join(sortedURLs, "") + token))
	return ids.NodeID(binary.BigEndian.Uint64(sum[:8]))
}

// clusterID computes the cluster id as etcd does, from a hash over the sorted member ids. If there are
// initial splits, or a history, the hash covers them too.
func clusterID(nodes []BootstrapNode, splits [][]byte, history *importedHistory) uint64 {
	members := make([]ids.NodeID, len(nodes))
	for i, n := range nodes {
		members[i] = n.ID
	}
	slices.Sort(members)
	h := sha1.New()
	var word [8]byte
	for _, m := range members {
		binary.BigEndian.PutUint64(word[:], uint64(m))
		h.Write(word[:])
	}
	for _, s := range splits {
		binary.BigEndian.PutUint64(word[:], uint64(len(s)))
		h.Write(word[:])
		h.Write(s)
	}
	if history != nil {
		history.hash(h)
	}
	return binary.BigEndian.Uint64(h.Sum(nil)[:8])
}

func (b *Bootstrap) ranges(splits [][]byte) []*ids.Descriptor {
	out := []*ids.Descriptor{
		{ID: ids.PlacementRange, Generation: 1, Replicas: b.replicas(0, b.placementVoters)},
		{ID: ids.SystemRange, Span: ids.SystemSpan, Generation: 1, Replicas: b.replicas(0, b.voters)},
	}
	cuts := splits
	if b.history != nil {
		cuts = b.history.Cuts
	}
	start := ids.UserSpace.Start
	for i := range len(cuts) + 1 {
		end := ids.UserSpace.End
		if i < len(cuts) {
			end = ids.UserKey(cuts[i])
		}
		out = append(out, &ids.Descriptor{
			ID:         ids.FirstUserRange + ids.RangeID(i),
			Span:       ids.Span{Start: start, End: end},
			Generation: 1,
			Kept:       i > 0 && asked(splits, cuts[i-1]),
			Replicas:   b.replicas(b.history.share(i), b.voters),
		})
		start = end
	}
	return out
}

// asked reports whether the operator wants a range to begin at a key.
func asked(splits [][]byte, key []byte) bool {
	_, ok := slices.BinarySearchFunc(splits, key, bytes.Compare)
	return ok
}

// replicas places n replicas on consecutive nodes, beginning at node first. The
// last node is followed by the first one. Consecutive ranges begin at consecutive nodes, so each node's
// number of replicas is within n of its even share. If every node gets a replica, the order is that of the
// nodes. The first replica in the list is the range's preferred first leader.
func (b *Bootstrap) replicas(first, n int) []ids.ReplicaDesc {
	if len(b.Nodes) == n {
		first = 0
	}
	out := make([]ids.ReplicaDesc, n)
	for i := range out {
		node := b.Nodes[(first+i)%len(b.Nodes)]
		out[i] = ids.ReplicaDesc{Node: node.ID, Replica: ids.ReplicaID(i + 1)}
	}
	return out
}

// Local returns the initial states of this node's replicas. That of the placement group comes separately; it
// is nil if this node has none.
func (b *Bootstrap) Local() (placement *storage.RangeState, ranges []storage.RangeState) {
	for _, d := range b.Ranges {
		r, ok := d.On(b.Self)
		if !ok {
			continue
		}
		s := initialState(d, r.Replica)
		if b.history != nil && d.ID != ids.PlacementRange {
			s.Applied.MaxRevision = b.history.Revision
			s.Applied.GCFloor, s.Applied.Collected = b.history.Floor, b.history.Floor
		}
		if d.ID == ids.PlacementRange {
			s.HardState.Term = new(b.history.firstTerm())
			placement = &s
		} else {
			ranges = append(ranges, s)
		}
	}
	return placement, ranges
}

// initialState returns the state in which every replica of a new cluster starts. Its log begins after a
// prefix that never existed. So a replica that is added later starts empty and must get a snapshot: there is
// no log from index 1 that could fill it.
func initialState(d *ids.Descriptor, replica ids.ReplicaID) storage.RangeState {
	cs := &raftpb.ConfState{}
	for _, r := range d.Replicas {
		cs.Voters = append(cs.Voters, uint64(r.Replica))
	}
	return rangegroup.InitialState(d, replica, cs)
}
