package balancer

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/placement/internal/retry"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Cluster is the snapshot from which a plan is made. Plan does not modify it.
type Cluster struct {
	// Now is the time on the planner's clock. Only differences count.
	Now   time.Duration
	Nodes []Node
	// Ranges are in key order, the placement group first. Another order works, but costs a sort.
	Ranges   []Range
	Settings Settings
	// Moves are those of the last plan. Without them, the planner decides from scratch where the ranges belong.
	Moves map[ids.RangeID]*Move
	// HotSince is the last plan's Plan.HotSince, or an empty map. nil means that all figures are exact and constant, so
	// that the planner neither averages them nor waits for them to last.
	HotSince map[ids.NodeID]time.Duration
	// Trends are those of the plan to continue from. If they are nil, a Planner continues from its own last plan.
	Trends *trend.Trends
	// Latency is the mean duration of client requests. 0 means unknown.
	Latency time.Duration
	// FailedSteps says which steps have failed lately, and when they may be retried.
	FailedSteps retry.Log
	// Links says which keys are linked by Txns, and where few writes would cross a split. ReviewLinks updates it.
	Links link.Findings

	// forecast is set in the clusters of a Forecast.
	forecast bool
}

// Lasting reports whether a node stays in the cluster and is not considered lost, so that a snapshot sent to it may
// still arrive.
func (c *Cluster) Lasting(id ids.NodeID) bool {
	i := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.ID == id })
	return i >= 0 && c.Nodes[i].State < Leaving && !c.Nodes[i].Expected && (c.Nodes[i].Live || c.Nodes[i].Silent < c.Settings.withDefaults().RepairAfter)
}

// limits returns the limits of the nodes' shares.
func (c *Cluster) limits() trend.Limits {
	if c.Trends == nil {
		return nil
	}
	return c.Trends.Limits
}

// TransferTarget returns a node that could lead the range at once in place of its leader, or 0 if there is
// none. It returns a drained node only if there is no other.
func (c *Cluster) TransferTarget(r *Range) (target ids.NodeID) {
	for i := range c.Nodes {
		n := &c.Nodes[i]
		rep, ok := r.Desc.On(n.ID)
		if !ok || rep.Learner || n.ID == r.Leader || !n.Live || !slices.Contains(r.CaughtUp, n.ID) {
			continue
		}
		if n.State == Up && n.Unfit == "" {
			return n.ID
		}
		target = n.ID
	}
	return target
}

// NodeState is the state that an operator wants for a node.
type NodeState uint8

// The states of nodes.
const (
	// Up nodes get leaders and replicas.
	Up NodeState = iota
	// Draining nodes lead no ranges and get no new replicas. Their replicas stay.
	Draining
	// Leaving nodes are decommissioned: their replicas move to other nodes.
	Leaving
	// Gone nodes were removed or given up. Their replicas are replaced.
	Gone
)

func (s NodeState) String() string {
	return [...]string{"up", "draining", "leaving", "gone"}[min(s, Gone)]
}

// Node is a node as placement knows it.
type Node struct {
	ID   ids.NodeID
	Name string
	// Labels describe the node's location (region, zone, rack, host). Replicas of a range are spread over the
	// values of Settings.SpreadBy.
	Labels map[string]string
	State  NodeState
	// Live nodes have sent something lately. Silent is the time since the last message of the others.
	Live   bool
	Silent time.Duration
	// Expected nodes were added and have not started yet. They have no replicas and do not count.
	Expected bool
	// CapacityBytes and FreeBytes are those of the node's disk. 0 means unknown.
	CapacityBytes, FreeBytes uint64
	// DiskBytes is the size of the whole disk, if a quota makes CapacityBytes smaller.
	DiskBytes uint64
	// StagingBytes is the least staging space that the node has had lately (rangesize.go), or 0. It may be known while
	// the node's disk is not.
	StagingBytes uint64
	// StagedBytes is the disk space of the snapshots that its voters are receiving. It is freed when they replace the old data.
	StagedBytes uint64
	// Reserved is the size of the copies to the node that FreeBytes may not reflect yet. DataBytes is the disk space
	// that its engine uses, or 0 if that is unknown.
	Reserved, DataBytes uint64
	// Full nodes have raised the NOSPACE alarm: their ranges reject puts.
	Full bool
	// CPUs is how many CPUs the node may use, and UsedCPUs how many it used when it last reported. 0 means
	// unknown.
	CPUs, UsedCPUs float64
	// DiskBusy is how close cold reads are to saturating its disk, from 0 to 1.
	DiskBusy float64
	// QueueWait is how long its Raft groups wait for a worker, SyncLatency how long a sync of its log takes, and
	// MachineBusy the share of its machine's CPU time that is not idle. 0 means unknown.
	QueueWait, SyncLatency time.Duration
	MachineBusy            float64
	// Unsettled nodes are in the preferred zone, but have not been able to lead for long: see ZoneWatch.
	Unsettled bool
	// Incoming is the number of snapshots on their way to the node.
	Incoming int
	// Unfit says why a live node should not lead ranges, such as "is slow", or is empty. It still gets replicas.
	Unfit string
}

// Range is a range as its leader last reported it.
type Range struct {
	Desc *ids.Descriptor
	// Leader is the node that leads the range, or 0 if it is unknown. LeaderSince is the time at which it was
	// first seen.
	Leader      ids.NodeID
	LeaderSince time.Duration
	// Bytes is the size of all versions before compression. If Unmeasured is set, it may be far too low.
	Bytes      uint64
	Unmeasured bool
	// StoredBytes estimates their size on disk, or is 0. See Stored.
	StoredBytes uint64
	// DeletionBytes is the disk space that each of its nodes reserves for deleting its keys. See Node.SpaceFor.
	DeletionBytes uint64
	// History is the part of Bytes that a compaction could remove.
	History uint64
	// Leases is the number of lease records in the range. LeasedBytes is the size of its index of leased keys.
	Leases, LeasedBytes uint64
	// Writes and Reads are requests per second, smoothed.
	Writes, Reads float64
	// Cost is the leader's work per second (see package cost), and Worker the share of the time in which the range
	// occupies a Raft worker.
	Cost, Worker float64
	// Division is the leader's response to Plan.Divide, or nil.
	Division *cost.Division
	// CaughtUp are the nodes whose replicas are up to date, learners included, as the leader reports. The
	// leader's own replica always is.
	CaughtUp []ids.NodeID
	// Failed are the replicas that their own nodes report as stopped or missing. They count towards no quorum.
	Failed inventory.Failures
	// SplitKey is the addressed key at which the leader proposes a split, by load or size, or nil.
	SplitKey []byte
	// Cuts are further keys at which a large range could be split, in key order.
	Cuts []crossing.Cut
	// HotKey says that a single key causes the load, so that a split would not help. Kept says that an
	// operator split at the range's start, so that the range is not merged into its left neighbour.
	HotKey, Kept bool
	// Inherited says that an import, a restore or an earlier release made the boundary at the range's start, so that it
	// is no sign of load that may return.
	Inherited bool
	// ChangedAt is the time at which placement last split, merged or moved the range. SplitAt is the time of
	// its last split, on either side. A range that has just changed is not moved for its size or load, and a
	// range that was just split is not merged.
	ChangedAt, SplitAt time.Duration
	// Pinned says that an operator moves the range, or has just done so. Rebalancing leaves it where it is.
	Pinned bool
	// Scattered says that an operator wants the range apart from its neighbors, for load that has yet to arrive.
	Scattered bool
	// Busy describes what is under way for the range ("snapshot to n4", a merge), or is "". Nothing else is
	// planned for the range meanwhile.
	Busy string
	// Doing is the step in flight, if there is one. It counts as done, so that the planner does not correct the same
	// imbalance again with another range.
	Doing *Step

	// trend is set in the planner's copy of the range, unless its figures are exact.
	trend *trend.Range
}
