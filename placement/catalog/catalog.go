// Package catalog is the replicated state of the placement group. It is pure and deterministic, and applies
// one command at a time. Catalog.Apply executes a command and returns the changed records. The caller writes
// them in the batch of the command's log entry.
//
// The whole catalog is kept in memory, with a record per node and per range, and is read from there.
// records.go has the layout on disk.
package catalog

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Node is a node of the cluster.
type Node struct {
	ID         ids.NodeID
	Name       string
	PeerURLs   []string
	ClientURLs []string
	// DiskID identifies the data directory with which the node first registered, and is 0 until then. It never
	// changes: a node that returns with another disk is another node.
	DiskID uint64
	// Incarnation counts the node's starts, as of its latest registration.
	Incarnation uint64
	Labels      map[string]string
	// State is the state that the operator wants for the node.
	State pontoonpb.NodeState
	// Features lists what the node's release supports beyond earlier ones. A feature may be used only once the
	// catalog has enabled it: see features.go.
	Features []string
}

// Bootstrap is the content of a new cluster's catalog.
type Bootstrap struct {
	Nodes []Node
	// Ranges are the first descriptors, including that of the placement group.
	Ranges []*ids.Descriptor
	// Auth are the initial users and roles; nil: there are none.
	Auth *auth.State
	// Settings are the initial cluster settings, by name.
	Settings map[string][]byte
}

// NoFloor is the compaction floor of a store that was never compacted.
const NoFloor ids.Revision = -1

// Catalog is one replica's copy. It is not safe for concurrent use.
type Catalog struct {
	sequencer sequencer.State
	floor     ids.Revision
	nextRange ids.RangeID
	// settingsVersion counts the changes of settings.
	settingsVersion uint64
	settings        map[string][]byte
	tokens          map[string]uint64 // the fencing token of each setting's last change, if that had one
	nodes           map[ids.NodeID]Node
	ranges          *directory.Directory
	jobs            map[uint64]Job
	nextJob         uint64
	holds           map[uint64]Hold
	decisions       map[ids.Attempt]*pontoonpb.Decision
	auth            *auth.State
	floors          tenantFloors
	inForce         []string // the enabled features; see features.go
	firstOnDemand   ids.RangeID
	// rules caches the rules among the settings, if rulesRead is set.
	rules     *rule.Set
	rulesRead bool

	snapshot   *Catalog // the last one; the next shares its parts that have not changed
	isSnapshot bool
}

// New returns the catalog of a new cluster. A fresh store is at revision 1, so the first ceiling is 1.
func New(b Bootstrap) *Catalog {
	k := empty()
	k.sequencer.Ceiling = 1
	if b.Auth != nil {
		k.auth = b.Auth
	}
	maps.Copy(k.settings, b.Settings)
	for _, n := range b.Nodes {
		k.nodes[n.ID] = n
	}
	for _, d := range b.Ranges {
		k.ranges.Put(d)
		k.nextRange = max(k.nextRange, d.ID+1)
	}
	return k
}

func empty() *Catalog {
	return &Catalog{
		floor:     NoFloor,
		nextRange: ids.FirstUserRange + 1,
		settings:  map[string][]byte{},
		tokens:    map[string]uint64{},
		nodes:     map[ids.NodeID]Node{},
		ranges:    directory.New(),
		jobs:      map[uint64]Job{},
		holds:     map[uint64]Hold{},
		decisions: map[ids.Attempt]*pontoonpb.Decision{},
		auth:      auth.NewState(),
		floors:    tenantFloors{rows: map[string]*pontoonpb.TenantFloor{}},
		nextJob:   1,
	}
}

// Sequencer returns the sequencer's part of the catalog.
func (k *Catalog) Sequencer() sequencer.State { return k.sequencer }

// Floor returns the compaction revision that clients see, or NoFloor before the first compaction.
func (k *Catalog) Floor() ids.Revision { return k.floor }

// SettingsVersion counts the changes of settings.
func (k *Catalog) SettingsVersion() uint64 { return k.settingsVersion }

// Setting returns a setting's value, which must not be modified.
func (k *Catalog) Setting(name string) ([]byte, bool) { v, ok := k.settings[name]; return v, ok }

// Settings returns a copy of all settings.
func (k *Catalog) Settings() map[string][]byte { return maps.Clone(k.settings) }

// Node returns one node.
func (k *Catalog) Node(id ids.NodeID) (Node, bool) { n, ok := k.nodes[id]; return n, ok }

// Nodes returns all nodes, by id.
func (k *Catalog) Nodes() []Node {
	return slices.SortedFunc(maps.Values(k.nodes), func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
}

// Leaving reports whether a node is being removed.
func (k *Catalog) Leaving() bool {
	for _, n := range k.nodes {
		if n.State == pontoonpb.NodeState_NODE_LEAVING {
			return true
		}
	}
	return false
}

// Ranges returns all descriptors, by id. It takes linear time, so a caller that holds a lock uses Directory.
func (k *Catalog) Ranges() []*ids.Descriptor { return k.ranges.All() }

// Directory returns a snapshot of the descriptors in constant time. It can be read while the catalog changes.
func (k *Catalog) Directory() *directory.Directory {
	if k.isSnapshot {
		return k.ranges
	}
	return k.ranges.Snapshot()
}

// Range returns one descriptor, or nil.
func (k *Catalog) Range(id ids.RangeID) *ids.Descriptor { return k.ranges.Get(id) }

// Jobs returns all jobs, oldest first.
func (k *Catalog) Jobs() []Job {
	return slices.SortedFunc(maps.Values(k.jobs), func(a, b Job) int { return cmp.Compare(a.ID, b.ID) })
}

// Result is returned to the proposer of a command.
type Result struct {
	// Err is a gRPC status that says why the command had no effect. Every replica rejects a command in the same way.
	Err error
	// FirstRange is the first of the range ids that AllocateRanges reserved.
	FirstRange ids.RangeID
	// Job is the id of the new job.
	Job uint64
	// Held is the revision whose history a hold protects from garbage collection.
	Held ids.Revision
	// AuthResponse is etcd's response to a change of users and roles, without its header. It may be sent only once
	// the sequencer rejects requests that were authorized at a version below AuthFence.
	AuthResponse proto.Message
	AuthFence    uint64
	AuthVersion  uint64 // of users and roles after the change
}

// Apply applies a command. It returns the result and the changed records.
func (k *Catalog) Apply(c *pontoonpb.PlacementCommand) (Result, []Record) {
	if s, ok := SequencerCommand(c); ok {
		return Result{}, k.sequence(s)
	}
	switch c := c.GetKind().(type) {
	case *pontoonpb.PlacementCommand_Compact:
		return k.compact(ids.Revision(c.Compact.GetRevision()))
	case *pontoonpb.PlacementCommand_CompactTenant:
		return k.compactTenant(c.CompactTenant)
	case *pontoonpb.PlacementCommand_RegisterNode:
		return k.registerNode(NodeFromProto(c.RegisterNode))
	case *pontoonpb.PlacementCommand_UpdateRange:
		return k.updateRange(wire.DescriptorFromProto(c.UpdateRange))
	case *pontoonpb.PlacementCommand_AllocateRanges:
		first := k.nextRange
		k.nextRange += ids.RangeID(c.AllocateRanges.GetCount())
		return Result{FirstRange: first}, []Record{k.counters()}
	case *pontoonpb.PlacementCommand_PutSetting:
		return k.putSetting(c.PutSetting)
	case *pontoonpb.PlacementCommand_AddNode:
		return k.addNode(NodeFromProto(c.AddNode))
	case *pontoonpb.PlacementCommand_SetNodeState:
		if labels := c.SetNodeState.GetLabels(); len(labels) > 0 {
			return k.setLabels(ids.NodeID(c.SetNodeState.GetNode()), labels)
		}
		return k.setNodeState(ids.NodeID(c.SetNodeState.GetNode()), c.SetNodeState.GetState())
	case *pontoonpb.PlacementCommand_ChangeNodeStates:
		return k.changeNodeStates(c.ChangeNodeStates)
	case *pontoonpb.PlacementCommand_PutJob:
		return k.putJob(JobFromProto(c.PutJob))
	case *pontoonpb.PlacementCommand_EndJob:
		id := c.EndJob.GetId()
		if _, ok := k.jobs[id]; !ok {
			return Result{Err: status.Errorf(codes.NotFound, "pontoon: job %d not found", id)}, nil
		}
		return Result{}, []Record{k.deleteJob(id)}
	case *pontoonpb.PlacementCommand_PutHold:
		return k.putHold(HoldFromProto(c.PutHold))
	case *pontoonpb.PlacementCommand_EndHold:
		return k.endHold(c.EndHold.GetId())
	case *pontoonpb.PlacementCommand_Auth:
		return k.changeAuth(c.Auth)
	case *pontoonpb.PlacementCommand_Decide:
		return Result{}, k.decide(c.Decide)
	case *pontoonpb.PlacementCommand_FinishUpgrade:
		return k.finishUpgrade(c.FinishUpgrade.GetFeatures())
	}
	return Result{
		Err: status.Error(codes.Unimplemented, "pontoon: unknown placement command: upgrade this node"),
	}, nil
}

func (k *Catalog) sequence(c sequencer.Command) []Record {
	jumps := k.JumpIsDue() && c.Ceiling != nil
	if !k.sequencer.Apply(c) {
		return nil
	}
	if jumps {
		return k.completeJump()
	}
	return []Record{k.sequencerRecord()}
}

// compact raises the floor as etcd does: a compaction at the floor itself fails as already compacted. Before
// the command is proposed, the sequencer has checked that the revision exists.
func (k *Catalog) compact(rev ids.Revision) (Result, []Record) {
	if rev <= k.floor {
		return Result{Err: rpctypes.ErrGRPCCompacted}, nil
	}
	k.floor = rev
	return Result{}, []Record{k.counters()}
}

func (k *Catalog) registerNode(n Node) (Result, []Record) {
	if err := k.CheckDisk(n.ID, n.DiskID); err != nil {
		return Result{Err: rejection.Status(codes.FailedPrecondition, err)}, nil
	}
	if n.ID == 0 || n.DiskID == 0 {
		return Result{
			Err: status.Error(codes.InvalidArgument, "pontoon: node registration requires a node ID and a disk ID"),
		}, nil
	}
	old := k.nodes[n.ID]
	if err := k.cannotRun(&n); err != nil {
		return Result{Err: err}, nil
	}
	if n.Incarnation < old.Incarnation {
		return Result{}, nil // a late registration of an earlier process
	}
	if n.Labels == nil {
		n.Labels = old.Labels
	}
	n.Labels = keepLearner(old.Labels, n.Labels)
	n.State = old.State
	k.nodes[n.ID] = n
	return Result{}, []Record{nodeRecord(n)}
}

// addNode adds a node that will join later. For a known node, it updates the peer URLs if the node has never started,
// or promotes it if it is a learner.
func (k *Catalog) addNode(n Node) (Result, []Record) {
	if n.ID == 0 || len(n.PeerURLs) == 0 {
		return Result{
			Err: status.Error(codes.InvalidArgument, "pontoon: adding a node requires an ID and peer URLs"),
		}, nil
	}
	if old, known := k.nodes[n.ID]; known && k.Has(FeatureLearners) {
		unstarted := old.DiskID == 0 && old.State == pontoonpb.NodeState_NODE_UP
		if unstarted && !slices.Equal(old.PeerURLs, n.PeerURLs) {
			return k.moveNode(old, n.PeerURLs)
		}
		if !ids.IsLearner(n.Labels) {
			return k.promote(n.ID)
		}
	}
	if ids.IsLearner(n.Labels) {
		if err := k.needs(FeatureLearners); err != nil {
			return Result{Err: err}, nil
		}
	}
	if _, known := k.nodes[n.ID]; known || k.urlTaken(n.ID, n.PeerURLs) {
		return Result{Err: rpctypes.ErrGRPCPeerURLExist}, nil
	}
	if err := k.checkJoiningName(n.Name); err != nil {
		return Result{Err: err}, nil
	}
	n.DiskID, n.Incarnation, n.State = 0, 0, pontoonpb.NodeState_NODE_UP
	k.nodes[n.ID] = n
	return Result{}, []Record{nodeRecord(n)}
}

// checkJoiningName rejects a name that a member that has not started yet already has. Only the log can order two
// nodes that join concurrently. Old log entries were applied without this check, so it depends on a feature.
func (k *Catalog) checkJoiningName(name string) error {
	if name == "" || !k.Has(FeatureManualPlacement) {
		return nil
	}
	for _, n := range k.Nodes() {
		if n.Name == name && n.DiskID == 0 && n.State != pontoonpb.NodeState_NODE_GONE {
			return NameTaken(n)
		}
	}
	return nil
}

// NameTaken is the error for a new node with the name of a member.
func NameTaken(by Node) error {
	return status.Errorf(codes.AlreadyExists, "pontoon: member %v at %s is already named %q: choose another --name, or "+
		"remove that member first", by.ID, strings.Join(by.PeerURLs, ","), by.Name)
}

// moveNode changes the URLs of a node that has never started.
func (k *Catalog) moveNode(n Node, peerURLs []string) (Result, []Record) {
	if k.urlTaken(n.ID, peerURLs) {
		return Result{Err: rpctypes.ErrGRPCPeerURLExist}, nil
	}
	n.PeerURLs = peerURLs
	k.nodes[n.ID] = n
	return Result{}, []Record{nodeRecord(n)}
}

// urlTaken reports whether a node other than id has one of the URLs.
func (k *Catalog) urlTaken(id ids.NodeID, urls []string) bool {
	for _, n := range k.nodes {
		has := func(u string) bool { return slices.Contains(n.PeerURLs, u) }
		if n.ID != id && n.State != pontoonpb.NodeState_NODE_GONE && slices.ContainsFunc(urls, has) {
			return true
		}
	}
	return false
}

// setNodeState sets the state that an operator wants. A node in state GONE cannot return.
func (k *Catalog) setNodeState(id ids.NodeID, s pontoonpb.NodeState) (Result, []Record) {
	n, ok := k.nodes[id]
	switch {
	case !ok:
		return Result{Err: rpctypes.ErrGRPCMemberNotFound}, nil
	case n.State == s:
		return Result{}, nil
	case n.State == pontoonpb.NodeState_NODE_GONE:
		return Result{Err: removedError(n)}, nil
	}
	n.State = s
	k.nodes[id] = n
	return Result{}, []Record{nodeRecord(n)}
}

// CheckDisk returns an error if the node was removed, or is known with another disk. A node that is unknown,
// or has never registered, may have any disk.
func (k *Catalog) CheckDisk(id ids.NodeID, disk uint64) error {
	old, ok := k.nodes[id]
	if ok && old.State == pontoonpb.NodeState_NODE_GONE {
		return rejection.Errorf(rejection.Removed, "pontoon: node %v %s was removed from the cluster", id, old.Name)
	}
	if !ok || old.DiskID == 0 || old.DiskID == disk {
		return nil
	}
	return DiskError(id, old.Name, old.DiskID, disk)
}

// DiskError is the rejection of a node that returned with a different data directory. It includes the remedy.
func DiskError(id ids.NodeID, name string, known, came uint64) error {
	return rejection.Errorf(rejection.OtherDisk,
		"pontoon: node %v %s is known with disk %x and came with disk %x: its data directory was lost or replaced; "+
			"bring the old directory back, or remove the node from the cluster and add it again as a new one",
		id, name, known, came)
}

// updateRange stores a descriptor if it is newer than the known one, and deletes the ranges that it has
// absorbed. A late descriptor of an absorbed range is dropped.
func (k *Catalog) updateRange(d *ids.Descriptor) (Result, []Record) {
	if d == nil {
		return Result{Err: status.Error(codes.InvalidArgument, "pontoon: no range descriptor")}, nil
	}
	if err := d.Validate(); err != nil {
		return Result{Err: status.Error(codes.InvalidArgument, "pontoon: "+err.Error())}, nil
	}
	stored, absorbed := k.ranges.Update(d)
	if !stored {
		return Result{}, nil
	}
	records := []Record{rangeRecord(d)}
	for _, id := range absorbed {
		records = append(records, Record{Key: rangeKey(id)})
	}
	if invariants.Enabled && invariants.Sample(k.ranges.Len()) {
		invariants.Must(checkDirectory(k.ranges.All()))
	}
	return Result{}, records
}
