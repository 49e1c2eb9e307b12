package bootstrap

import (
	"bytes"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// ReplicasMax is the largest replication factor.
const ReplicasMax = 9

// Member is a node of the cluster.
type Member struct {
	ID       ids.NodeID
	Name     string
	PeerURLs []string // sorted
	// DiskID is the disk ID with which the node has registered, as last seen in the catalog.
	DiskID uint64 `json:",omitempty"`
}

// Plan describes a new cluster. Every node computes the same one from the same flags, without contacting the others.
// The cluster ID and the layout cover all inputs, so nodes with different flags reject each other's connections.
type Plan struct {
	ClusterID uint64
	Self      ids.NodeID
	Nodes     []Member          // in order of name
	Ranges    []*ids.Descriptor // in order of ID: placement, system, then the user ranges in key order
	// Layout encodes the replication factor and the sizes of the Raft groups. It is 0 if earlier releases compute the
	// same from the same flags. Only Identity.WireID includes it, so clients see the cluster ID that etcd would have.
	Layout uint64
	// EnablesAuth is set if the bootstrap adds the user root, and enables auth.
	EnablesAuth bool

	history *History // nil: the cluster starts empty

	// factor is the value of --replicas. voters and placementVoters are the initial sizes of the Raft groups.
	factor, voters, placementVoters int
	// salt makes the layout cover the history if the cluster ID is inherited, and so does not.
	salt uint64
	// joinPeers is set by Prepare if there may be nodes at the --join addresses.
	joinPeers bool
	// later are inherited members that join after the bootstrap.
	later []placement.NodeInfo
}

// authLayout keeps a node whose initial state has auth disabled out of a cluster whose others have it enabled, and the
// reverse. That includes earlier releases, which ignore the flag.
const authLayout = 1 << 34

// identityLayout returns the value of Identity.Layout. It covers more than Layout, which is fixed by an import.
func (p *Plan) identityLayout() uint64 {
	layout := p.Layout
	if p.EnablesAuth {
		layout |= authLayout
	}
	return layout ^ p.salt
}

// HasPeers reports whether there are other nodes to ask before the bootstrap.
func (p *Plan) HasPeers() bool { return len(p.Nodes) > 1 || p.joinPeers }

// Shares returns the number of shares into which an import is divided: one per node, or 0 if all nodes have all ranges.
func (p *Plan) Shares() int {
	if len(p.Nodes) > p.voters {
		return len(p.Nodes)
	}
	return 0
}

// HasShare reports whether this node has the replicas of a share. The system range is in share 0.
func (p *Plan) HasShare(i int) bool {
	return slices.ContainsFunc(p.replicas(i, p.voters), func(r ids.ReplicaDesc) bool { return r.Node == p.Self })
}

// NewPlan computes a new cluster from validated flags. h is nil if the cluster starts empty.
func NewPlan(c *Config, h *History) (*Plan, error) {
	if i := h.Inheritance(); i != nil {
		return i.plan(h)
	}
	importsAuth := h != nil && h.Auth.Enabled
	p := &Plan{history: h, EnablesAuth: c.Auth && !importsAuth}
	for _, m := range c.InitialCluster {
		urls := slices.Clone(m.PeerURLs)
		slices.Sort(urls)
		n := Member{ID: memberID(urls, c.Token), Name: m.Name, PeerURLs: urls}
		if n.Name == c.ListedName {
			p.Self = n.ID
		}
		p.Nodes = append(p.Nodes, n)
	}
	if p.Self == 0 {
		return nil, flagerr.Invalid("initial-cluster", "does not list this node, --name=%s", c.Name).Fix("add %s=<its peer URL>", c.Name)
	}
	slices.SortFunc(p.Nodes, func(x, y Member) int { return strings.Compare(x.Name, y.Name) })
	for i, n := range p.Nodes {
		if j := slices.IndexFunc(p.Nodes[:i], func(o Member) bool { return o.ID == n.ID }); j >= 0 {
			return nil, flagerr.Invalid("initial-cluster", "%s and %s have the same peer URLs", p.Nodes[j].Name, n.Name).
				Fix("give each node its own peer URLs")
		}
	}
	p.ClusterID = clusterID(p.Nodes, c.Splits, h)
	if err := p.place(c.Replicas, c.Splits); err != nil {
		return nil, err
	}
	return p, nil
}

// place computes the initial ranges and their replicas.
func (p *Plan) place(factor int, splits [][]byte) error {
	if err := p.setLayout(factor); err != nil {
		return err
	}
	p.Ranges = p.ranges(splits)
	for _, d := range p.Ranges {
		if err := d.Validate(); err != nil {
			return fmt.Errorf("bootstrap: %w", err)
		}
	}
	return nil
}

// setLayout chooses the initial sizes of the Raft groups, as placement would.
func (p *Plan) setLayout(factor int) error {
	if factor < 0 || factor > ReplicasMax {
		return flagerr.Invalid("replicas", "%d is out of range", factor).
			Fix("expected 1 to %d, or 0 to follow the number of members", ReplicasMax)
	}
	c := balancer.Cluster{Nodes: make([]balancer.Node, len(p.Nodes))}
	p.voters, p.placementVoters = c.Voters()
	if factor == 0 && p.history != nil && p.history.Layout == 0 && p.history.Inherited == nil {
		return nil // the ranges are on disk already, perhaps from an earlier release; placement adds replicas
	}
	c.Settings = balancer.Settings{Replicas: factor, FollowMembers: true}
	voters, placementVoters := c.Voters()
	if factor != 0 || voters != p.voters || placementVoters != p.placementVoters {
		p.Layout = uint64(factor<<16 | voters<<8 | placementVoters)
	}
	p.Layout |= p.history.layoutMarks()
	p.factor, p.voters, p.placementVoters = factor, voters, placementVoters
	return nil
}

// settings returns the initial settings of the cluster.
func (p *Plan) settings() map[string][]byte {
	if p.factor == 0 {
		return nil
	}
	return map[string][]byte{setting.Balance: fmt.Appendf(nil, `{"replicas":%d}`, p.factor)}
}

// memberID computes a member ID as etcd does: the first 8 bytes of a hash over the sorted peer URLs and the
// token. So members have the IDs that etcd gives them for the same initial cluster.
func memberID(sortedURLs []string, token string) ids.NodeID {
	sum := sha1.Sum([]byte(strings.Join(sortedURLs, "") + token))
	return ids.NodeID(binary.BigEndian.Uint64(sum[:8]))
}

// clusterID computes the cluster ID as etcd does, from a hash over the sorted member IDs. If there are
// initial splits, or a history, the hash covers them too.
func clusterID(nodes []Member, splits [][]byte, history *History) uint64 {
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

func (p *Plan) ranges(splits [][]byte) []*ids.Descriptor {
	out := []*ids.Descriptor{
		{ID: ids.PlacementRange, Generation: 1, Replicas: p.replicas(0, p.placementVoters)},
		{ID: ids.SystemRange, Span: ids.SystemSpan, Generation: 1, Replicas: p.replicas(0, p.voters)},
	}
	cuts := splits
	if p.history != nil {
		cuts = p.history.Cuts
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
			Kept:       i > 0 && isInitialSplit(splits, cuts[i-1]),
			Replicas:   p.replicas(p.history.share(i), p.voters),
		})
		start = end
	}
	return out
}

// isInitialSplit reports whether a key is in --initial-splits.
func isInitialSplit(splits [][]byte, key []byte) bool {
	_, ok := slices.BinarySearchFunc(splits, key, bytes.Compare)
	return ok
}

// replicas places n replicas on consecutive nodes, beginning at node first and wrapping
// around. Consecutive ranges begin at consecutive nodes, so each node's
// number of replicas is within n of its even share. If every node gets a replica, the order is that of the
// nodes. The first replica in the list is the range's preferred first leader.
func (p *Plan) replicas(first, n int) []ids.ReplicaDesc {
	if len(p.Nodes) == n {
		first = 0
	}
	out := make([]ids.ReplicaDesc, n)
	for i := range out {
		node := p.Nodes[(first+i)%len(p.Nodes)]
		out[i] = ids.ReplicaDesc{Node: node.ID, Replica: ids.ReplicaID(i + 1)}
	}
	return out
}

// Local returns the initial states of this node's replicas. That of the placement group comes separately; it
// is nil if this node has none.
func (p *Plan) Local() (placement *storage.RangeState, ranges []storage.RangeState) {
	for _, d := range p.Ranges {
		r, ok := d.On(p.Self)
		if !ok {
			continue
		}
		s := initialState(d, r.Replica)
		if p.history != nil && d.ID != ids.PlacementRange {
			s.Applied.MaxRevision = p.history.Revision
			s.Applied.GCFloor, s.Applied.Collected = p.history.Floor, p.history.Floor
		}
		if d.ID == ids.PlacementRange {
			s.HardState.Term = new(p.history.firstTerm())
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
