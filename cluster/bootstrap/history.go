package bootstrap

import (
	"cmp"
	"crypto/sha1"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// History is the record of an import, with which a new cluster starts. Each node imports into its own data directory
// before its first start, without the others: the ranges and their nodes follow from the flags and the history. The
// cluster ID also covers the history, so nodes with different ones, or without one, reject each other.
type History struct {
	ID       []byte       `json:"id"` // see restore.Header
	Revision ids.Revision `json:"revision"`
	Floor    ids.Revision `json:"floor"`
	// JumpPast is as in restore.Header. The layout covers whether it is set, but not its value, which can differ between nodes.
	JumpPast ids.Revision `json:"jump_past,omitempty"`
	// Term is the initial term of the placement group. It differs between nodes, so the cluster ID does not cover it.
	Term      uint64   `json:"term,omitempty"`
	Cuts      [][]byte `json:"cuts"` // user keys at which ranges begin, except the first range
	ClusterID uint64   `json:"cluster_id"`
	Layout    uint64   `json:"layout,omitempty"` // see Plan
	// Shares assigns each range to a share, a group of ranges whose replicas are on the same nodes. If it is nil, each
	// range is its own share.
	Shares []int `json:"shares,omitempty"`
	// Auth are the users and roles. The first start passes them to the placement group, and deletes them here.
	Auth etcdfile.Auth `json:"auth,omitzero"`
	// Settings are cluster settings, such as quotas. The first start passes them to the placement group.
	Settings map[string][]byte `json:"settings,omitempty"`
	// Flags has a hash of each flag that the cluster ID or the layout covers. Releases before 0.10.0 did not store it.
	Flags map[string]string `json:"flags,omitempty"`
	// Inherited is nil if the flags of the first start describe the cluster.
	Inherited *Inheritance `json:"inherited,omitempty"`
}

// Inheritance returns h.Inherited. h may be nil.
func (h *History) Inheritance() *Inheritance {
	if h == nil {
		return nil
	}
	return h.Inherited
}

// firstTerm returns the term in which this node's placement replica starts. h may be nil.
func (h *History) firstTerm() uint64 {
	if h == nil {
		return rangegroup.InitialTerm
	}
	return max(h.Term, rangegroup.InitialTerm)
}

// share returns the share of the i-th range of user keys. h may be nil.
func (h *History) share(i int) int {
	if h == nil || h.Shares == nil {
		return i
	}
	return h.Shares[i]
}

// These bits mark the layout of an import that earlier releases would misread. Because they compute another layout, they
// reject the import instead.
const (
	sharesLayout = 1 << 32 // they would assume other nodes for its ranges
	jumpLayout   = 1 << 33 // they would repeat revisions
)

// layoutMarks returns the bits that the history adds to a layout. h may be nil.
func (h *History) layoutMarks() (marks uint64) {
	if h != nil && h.Shares != nil {
		marks |= sharesLayout
	}
	if h != nil && h.JumpPast > 0 {
		marks |= jumpLayout
	}
	return marks
}

// HistoryName is the node-local value that has the History as JSON.
const HistoryName = "imported"

// LoadHistory returns the history that was imported into an engine, or nil.
func LoadHistory(e *storage.Engine) (*History, error) {
	v, ok, err := e.GetNodeValue(HistoryName)
	if err != nil || !ok {
		return nil, err
	}
	h := &History{}
	if err := json.Unmarshal(v, h); err != nil {
		return nil, fmt.Errorf("failed to read the import record: %w", err)
	}
	return h, nil
}

// ForgetImportedUsers removes the users and roles from the record of an import. Otherwise it would keep
// passwords that the cluster has long replaced.
func ForgetImportedUsers(e *storage.Engine) error {
	h, err := LoadHistory(e)
	if err != nil || h == nil || h.Auth.IsZero() {
		return err
	}
	h.Auth = etcdfile.Auth{}
	v, err := json.Marshal(h)
	if err != nil {
		return err
	}
	return e.SetNodeValue(HistoryName, v)
}

// hash adds the history to the hash that yields the cluster ID.
func (h *History) hash(w io.Writer) {
	b := append(append([]byte("import"), h.ID...), make([]byte, 16)...)
	binary.BigEndian.PutUint64(b[len(b)-16:], uint64(h.Revision))
	binary.BigEndian.PutUint64(b[len(b)-8:], uint64(h.Floor))
	for _, c := range h.Cuts {
		b = binary.BigEndian.AppendUint64(b, uint64(len(c)))
		b = append(b, c...)
	}
	for _, s := range h.Shares {
		b = binary.BigEndian.AppendUint64(b, uint64(s))
	}
	_, _ = w.Write(b) // a hash never fails
}

// initPlacement advances the initial catalog to the history's revision and compaction floor, with the commands that a
// running cluster would use. The result is the same on every node.
func (h *History) initPlacement(e *storage.Engine, pb placement.Bootstrap) error {
	k := catalog.New(pb)
	var commands []*pontoonpb.PlacementCommand
	for _, c := range []sequencer.Command{
		{Lease: &sequencer.Lease{Epoch: 1}}, // without a holder: see catalog.IsNew
		{Ceiling: &sequencer.Ceiling{Epoch: 1, Ceiling: h.Revision}},
		{Release: &sequencer.Release{Epoch: 1, Counter: h.Revision}},
	} {
		commands = append(commands, catalog.EncodeSequencer(c))
	}
	if h.Floor > 0 {
		floor := &pontoonpb.CompactCommand{Revision: int64(h.Floor)}
		commands = append(commands, &pontoonpb.PlacementCommand{
			Kind: &pontoonpb.PlacementCommand_Compact{Compact: floor},
		})
	}
	for _, name := range slices.Sorted(maps.Keys(h.Settings)) {
		commands = append(commands, catalog.EncodeSetting(name, h.Settings[name]))
	}
	for _, f := range h.Auth.Floors {
		floor := min(f.Revision, h.Revision)
		hidden := max(h.Floor, ids.Revision(k.Auth().Tenant(f.Prefix).GetStart())-1)
		if floor <= hidden {
			continue // the catalog rejects a compaction without an effect
		}
		commands = append(commands, &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_CompactTenant{
			CompactTenant: &pontoonpb.TenantFloor{Prefix: f.Prefix, Revision: int64(floor)},
		}})
	}
	if h.JumpPast > 0 {
		if err := placement.SetJumpPast(e, h.JumpPast); err != nil {
			return err
		}
		commands = append(commands, catalog.EncodeSequencer(catalog.RequireJump()))
	}
	for _, c := range commands {
		if r, _ := k.Apply(c); r.Err != nil {
			return r.Err
		}
	}
	w := storage.NewWriteSet()
	defer w.Release()
	for _, r := range k.Records() {
		w.PutSystem(r.Key, r.Value)
	}
	b := e.NewBatch()
	defer b.Close()
	if err := b.ApplyWrites(w.Bytes()); err != nil {
		return err
	}
	return b.Commit(true)
}

// Check fails unless p is the cluster for which the history was imported. h may be nil.
func (h *History) Check(c *Config, p *Plan) error {
	if h == nil || h.ClusterID == p.ClusterID && h.Layout == p.Layout {
		return nil
	}
	now := c.flagHashes()
	for _, flag := range slices.Sorted(maps.Keys(h.Flags)) {
		if h.Flags[flag] != now[flag] {
			return flagerr.Invalid(flag, "%s has an import for another cluster, because `pontoon import` had another value", c.DataDir).
				Fix("start with that value, or remove the directory and import again with this one")
		}
	}
	return c.ImportMismatch()
}

// flagHashes returns the value of History.Flags. They are hashes, because the token is a secret and the splits are keys.
func (c *Config) flagHashes() map[string]string {
	var urls []string
	for _, m := range c.InitialCluster {
		urls = append(urls, m.PeerURLs...)
	}
	slices.Sort(urls)
	hash := func(value any) string { return fmt.Sprintf("%x", sha1.Sum(fmt.Append(nil, value))) }
	return map[string]string{
		"initial-cluster": hash(urls), "initial-cluster-token": hash(c.Token), "initial-splits": hash(c.Splits), "replicas": hash(c.Replicas),
	}
}

// Finish completes the record of an import whose ranges were placed by p, and returns the final plan.
func (h *History) Finish(c *Config, p *Plan) (*Plan, error) {
	h.Layout = p.Layout | h.layoutMarks()
	h.Flags = c.flagHashes()
	final, err := NewPlan(c, h)
	if err == nil {
		h.ClusterID = final.ClusterID
	}
	return final, err
}

// Inheritance describes a cluster that keeps the IDs and members of an earlier one. It is stored with the import,
// and replaces the --initial-… flags at the first start, as the data directory does in etcd.
type Inheritance struct {
	ClusterID uint64                  `json:"cluster_id"`
	Self      ids.NodeID              `json:"self"`
	Members   []*pontoonpb.EtcdMember `json:"members"`
	Splits    [][]byte                `json:"splits,omitempty"`
	Replicas  int                     `json:"replicas,omitempty"`
	// Chosen is the state of an in-place migration, for members that start later.
	Chosen *pontoonpb.EtcdState `json:"chosen,omitempty"`
	// Lossy is set if the etcd cluster may have gone beyond Chosen: it was restored, or the other members were dropped.
	Lossy bool `json:"-"`
}

// Inherit returns the inheritance of a cluster, with the splits and the replication factor of the flags.
func Inherit(c *Config, cluster, self uint64, members []*pontoonpb.EtcdMember) *Inheritance {
	return &Inheritance{
		ClusterID: cluster, Self: ids.NodeID(self), Members: members, Splits: c.Splits, Replicas: c.Replicas,
	}
}

// Bootstraps reports whether an etcd member imports the data. Learners, and members that were added but never started,
// join the cluster afterwards.
func Bootstraps(m *pontoonpb.EtcdMember) bool { return m.GetName() != "" && !m.GetLearner() }

func (i *Inheritance) plan(h *History) (*Plan, error) {
	p := &Plan{history: h, ClusterID: i.ClusterID, Self: i.Self}
	for _, m := range i.Members {
		id := ids.NodeID(m.Id)
		switch {
		case Bootstraps(m):
			p.Nodes = append(p.Nodes, Member{ID: id, Name: m.Name, PeerURLs: m.PeerUrls})
		case m.Learner:
			p.later = append(p.later, placement.NodeInfo{
				ID: id, Name: m.Name, PeerURLs: m.PeerUrls, Labels: map[string]string{ids.LearnerLabel: "true"},
			})
		default:
			p.later = append(p.later, placement.NodeInfo{ID: id, PeerURLs: m.PeerUrls})
		}
	}
	slices.SortFunc(p.Nodes, func(x, y Member) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.ID, y.ID))
	})
	// The cluster ID does not cover the history here, so the ID that nodes compare has to.
	sum := sha1.New()
	h.hash(sum)
	if err := json.NewEncoder(sum).Encode([]any{p.Nodes, p.later, append([][]byte{}, i.Splits...)}); err != nil {
		return nil, err
	}
	p.salt = binary.BigEndian.Uint64(sum.Sum(nil))
	return p, p.place(i.Replicas, i.Splits)
}

// PeerURLs returns the node's address. The flags override it only for a sole member, which is often restored with
// etcdutl's default URL: other members know the node by the stored one.
func (i *Inheritance) PeerURLs(flags, defaults []string) []string {
	for _, m := range i.Members {
		if ids.NodeID(m.Id) == i.Self && len(m.PeerUrls) > 0 &&
			(len(i.Members) > 1 || membership.SameURLs(flags, defaults)) {
			return m.PeerUrls
		}
	}
	return flags
}
