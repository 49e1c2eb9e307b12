package setting

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
)

// Kind is the type of a Field.
type Kind uint8

// The kinds, and how they are stored.
const (
	Count    Kind = iota + 1 // an integer
	Size                     // bytes
	Number                   // a fraction or a rate
	Duration                 // nanoseconds
	List                     // of strings
	Policy                   // an index of Policies, or null for AutoPolicy
	Label                    // NAME=VALUE, or a zone
)

// Field is one of the rebalancing settings. Its name is that of a field of balancer.Settings, ignoring case. A stored
// zero means the default.
type Field struct {
	Name              string
	Kind              Kind
	Default, Min, Max float64
	DefaultText       string // describes a default that is not a fixed number
	Help              string
}

const second, minute, hour, forever = float64(time.Second), float64(time.Minute), float64(time.Hour), math.MaxInt64

// Fields has the rebalancing settings, in the order in which they are defined and shown.
var Fields []*Field

func define(f Field) *Field {
	Fields = append(Fields, &f)
	return &f
}

// The rebalancing settings.
var (
	Replicas = define(Field{"replicas", Count, 3, 1, rule.ReplicasMax, "",
		"replication factor, capped at the node count; auto: one replica per member, up to 5"})
	PlacementReplicas = define(Field{"placementReplicas", Count, 5, 1, rule.ReplicasMax, "",
		"replication factor of the placement group, capped at the node count"})
	SplitBytes = define(Field{"splitBytes", Size, 256 << 20, 1 << 20, 1 << 40, "automatic",
		"size at which a range is split; if neither size is set, ranges grow to 4 GiB and split on demand"})
	MergeBytes = define(Field{"mergeBytes", Size, 0, 1, 1 << 40, "automatic",
		"maximum combined size of two adjacent ranges to merge, up to half of splitBytes; automatic: a quarter of splitBytes if that is set, otherwise three quarters"})
	SplitLoad = define(Field{"splitLoad", Number, 10_000, 10, 1e9, "not set",
		"requests per second at which a range is split; if not set, saturation decides"})
	MergeAfter = define(Field{"mergeAfter", Duration, hour, second, forever, "",
		"how long a range must have been unsplit and quiet before it is merged"})
	RepairAfter = define(Field{"repairAfter", Duration, 5 * minute, second, forever, "",
		"how long a node can be unreachable before its replicas are replaced"})
	MoveAgainAfter = define(Field{"moveAgainAfter", Duration, 5 * minute, second, forever, "",
		"minimum time after a change before a range moves for size or load; a tenth of it on a saturated node"})
	Tolerance = define(Field{"tolerance", Number, 0.04, 0.001, 10, "",
		"allowed imbalance in replica count and bytes, as a fraction of the mean"})
	HotTolerance = define(Field{"hotTolerance", Number, 0.3, 0.001, 10, "",
		"how much less utilized a node must be to relieve a hot one, as a fraction of the mean"})
	LeaderTolerance = define(Field{"leaderTolerance", Number, 0.1, 0.001, 10, "",
		"allowed imbalance in leader count, as a fraction of the mean"})
	SpreadBy = define(Field{"spreadBy", List, 0, 0, 0, "region,zone,rack,host",
		"node labels to spread replicas across, widest failure domain first"})
	LeaderPolicy = define(Field{"leaderPolicy", Policy, 0, 0, 0, AutoPolicy,
		"leader placement: gathered (colocated on one node), spread, or auto (spread under load)"})
	PreferredZone = define(Field{"preferredZone", Label, 0, 0, 0, "none",
		"zone, or label NAME=VALUE, of the nodes that host the sequencer and the leaders"})
	MovesPerNode = define(Field{"movesPerNode", Count, 4, 1, 1000, "",
		"maximum concurrent replica moves into a node, and out of a node"})
	MovesTotal = define(Field{"movesTotal", Count, 0, 1, 1e6, "no bound",
		"maximum concurrent replica moves in the cluster"})
	SnapshotRate = define(Field{"snapshotRate", Size, 0, 1 << 20, 1 << 40, "not set",
		"bytes per second at which each node sends replicas, also for repairs; if not set, its --snapshot-rate"})
	StepsMax = define(Field{"stepsMax", Count, 1000, 1, 1e6, "",
		"maximum number of steps that a scheduler plans at once"})
	FreeMin = define(Field{"freeMin", Number, 0.1, 0.001, 0.9, "",
		"fraction of disk to keep free; a node with less gets no new replicas, and soon sheds some"})
)

// Paused is the member of Balance that maps the names of Schedulers to true. The record of the same name maps them to PausedBy.
const Paused = "paused"

// PausedBy says which user has paused a scheduler, and when.
type PausedBy struct {
	User string `json:"user,omitempty"`
	Unix int64  `json:"unix"`
}

// Schedulers are the names of the planner's schedulers.
var Schedulers = []string{"finish", "repair", "drain", "decommission", "split", "spread", "replicas", "hot", "leaders", "merge"}

// Policies are the names of the values of balancer.LeaderPolicy that are stored as numbers.
var Policies = []string{"gathered", "spread"}

// AutoPolicy lets the placement leader choose one of Policies.
const AutoPolicy = "auto"

// LeadersChoice is the placement leader's choice under AutoPolicy. Without one, leaders are gathered.
type LeadersChoice struct {
	Spread bool   `json:"spread"`
	Why    string `json:"why"`
	// See balancer.Settings.Reserved, Overflow and SpreadLoad.
	Reserved bool    `json:"reserved,omitempty"`
	Overflow bool    `json:"overflow,omitempty"`
	Load     float64 `json:"load,omitempty"`
}

// Named returns a field, or nil. It ignores case, as Go's JSON decoder does.
func Named(name string) *Field {
	if i := slices.IndexFunc(Fields, func(f *Field) bool { return strings.EqualFold(f.Name, name) }); i >= 0 {
		return Fields[i]
	}
	return nil
}
