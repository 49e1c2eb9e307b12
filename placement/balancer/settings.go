package balancer

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// LeaderPolicy says where leaders should be.
type LeaderPolicy uint8

const (
	// LeadersGathered puts leaders on the sequencer's node, where an exchange is a function call. Ranges
	// without a replica there are spread evenly over the other nodes.
	LeadersGathered LeaderPolicy = iota
	// LeadersSpread spreads leaders, to use the CPUs of all nodes.
	LeadersSpread
	// LeadersAuto means one of the others, which the placement leader chooses by the load of the nodes (see
	// Chooser). A Cluster has its choice, never LeadersAuto.
	LeadersAuto
)

// UnmarshalJSON reads the policy in the settings of a cluster. LeadersAuto is stored as null, because an earlier
// release reads these settings too: it does not know that policy, and on null keeps the value of its command-line flag.
func (p *LeaderPolicy) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		*p = LeadersAuto
		return nil
	}
	return json.Unmarshal(text, (*uint8)(p))
}

// Settings are the parameters of the schedulers. Zero values mean the defaults, which are in parentheses.
type Settings struct {
	// Replicas is the number of voters of a range (3). PlacementReplicas is that of the placement group (5).
	// Both are lower if there are fewer nodes: see Cluster.Voters.
	Replicas, PlacementReplicas int
	// FollowMembers gives ranges a voter for each declared member, up to Replicas, or up to five if that is 0.
	FollowMembers bool `json:"-"`
	// Rules override the replication factor, and restrict the nodes, of key prefixes.
	Rules *rule.Set `json:"-"`
	// SplitBytes is the size above which a range is split (256 MiB). Neighbours are merged if they have less
	// than MergeBytes together (a quarter of SplitBytes). MergeBytes is at most half of SplitBytes, because a
	// larger range would be split again.
	SplitBytes, MergeBytes uint64
	// OnDemand lets ranges grow beyond SplitBytes until a smaller piece has to move (rangesize.go). The caller sets it if
	// neither size is configured, and all nodes can handle large ranges.
	OnDemand bool `json:"-"`
	// SplitLoad is the number of requests per second above which a range is split. Its default (10,000) splits only
	// ranges whose leaders cannot measure saturation. Neighbours with a quarter of it together are not merged.
	SplitLoad float64
	// MergeAfter is the time after a split, or after it was last busy, in which a range is not merged (1 h).
	MergeAfter time.Duration
	// RepairAfter is how long a node may be silent before its replicas are replaced (5 min).
	RepairAfter time.Duration
	// MoveAgainAfter is the time after a change in which a range is not moved for its size or load (5 min).
	MoveAgainAfter time.Duration
	// Tolerance is the accepted distance of a node's replicas and bytes from its fair share (0.04). HotTolerance is the
	// accepted difference between the utilization of a hot node and that of another, as a share of the mean (0.3).
	// LeaderTolerance is the same for leaders (0.1).
	Tolerance, HotTolerance, LeaderTolerance float64
	// SpreadBy are the labels over whose values replicas are spread, the widest first (region, zone, rack,
	// host).
	SpreadBy []string
	// Paused has the names of the schedulers that plan nothing.
	Paused map[string]bool
	// LeaderPolicy says where leaders should be. Home is the sequencer's node.
	LeaderPolicy LeaderPolicy
	Home         ids.NodeID
	// Automatic says that LeaderPolicy was chosen by the load of the nodes, and Why is the reason for the
	// last change. Then few leaders move at once.
	Automatic bool   `json:"-"`
	Why       string `json:"-"`
	// PreferredZone is the label of the nodes that should have the sequencer and the leaders: NAME=VALUE, or a
	// value of the label zone (none).
	PreferredZone string `json:",omitempty"`
	// Overflow says that leaders are spread beyond the preferred zone, because it was saturated. SpreadLoad is
	// the cluster's requests per second when they were spread automatically.
	Overflow   bool    `json:"-"`
	SpreadLoad float64 `json:"-"`
	// Reserved says that the sequencer's node should lead no busy range while leaders are spread automatically (reserve.go).
	Reserved bool `json:"-"`
	// MovesPerNode bounds the snapshots that a node receives at once, and those that it sends (4). MovesTotal
	// bounds those of the whole cluster (unlimited).
	MovesPerNode, MovesTotal int
	// SnapshotRate replaces each node's own limit on the bytes per second of the snapshots that it sends (not set). The
	// nodes apply it, not the planner.
	SnapshotRate uint64 `json:",omitempty"`
	// StepsMax bounds the steps that one scheduler plans at once (1000). It does not apply to the finish scheduler.
	StepsMax int
	// FreeMin is the share of a disk that should stay free (0.1). A node with less gets no new replicas.
	FreeMin float64
}

// Effective returns the settings with the defaults in the place of zero values.
func (s Settings) Effective() Settings { return s.withDefaults() }

var defaultSpreadBy = strings.Split(setting.SpreadBy.DefaultText, ",")

// withDefaults replaces zero values by the defaults.
func (s Settings) withDefaults() Settings {
	def(&s.Replicas, int(setting.Replicas.Default))
	def(&s.PlacementReplicas, int(setting.PlacementReplicas.Default))
	if s.OnDemand {
		def(&s.SplitBytes, smallRangeBytes())
	}
	def(&s.SplitBytes, uint64(setting.SplitBytes.Default))
	def(&s.MergeBytes, s.SplitBytes/4)
	s.MergeBytes = min(s.MergeBytes, s.SplitBytes/2)
	def(&s.SplitLoad, setting.SplitLoad.Default)
	def(&s.MergeAfter, time.Duration(setting.MergeAfter.Default))
	def(&s.RepairAfter, time.Duration(setting.RepairAfter.Default))
	def(&s.MoveAgainAfter, time.Duration(setting.MoveAgainAfter.Default))
	def(&s.Tolerance, setting.Tolerance.Default)
	def(&s.HotTolerance, setting.HotTolerance.Default)
	def(&s.LeaderTolerance, setting.LeaderTolerance.Default)
	if s.SpreadBy == nil {
		s.SpreadBy = slices.Clone(defaultSpreadBy)
	}
	def(&s.MovesPerNode, int(setting.MovesPerNode.Default))
	def(&s.StepsMax, int(setting.StepsMax.Default))
	def(&s.FreeMin, setting.FreeMin.Default)
	return s
}

// lull returns how long load must have been absent before the planner undoes what it did for it, other than a split. It
// follows MergeAfter within limits, because that may have been set to force merges or to prevent them.
func (s *Settings) lull() time.Duration {
	return min(max(cmp.Or(s.MergeAfter, time.Hour), 5*time.Minute), time.Hour)
}

// day returns how long load must have been absent before the planner assumes that it does not return daily.
func (s *Settings) day() time.Duration { return 24 * s.lull() }

func def[T comparable](v *T, to T) {
	var zero T
	if *v == zero {
		*v = to
	}
}

// SplitsAt returns the size and the load above which a range's leader proposes a split key.
func (s Settings) SplitsAt() (bytes uint64, load float64) {
	s = s.withDefaults()
	return s.SplitBytes, s.SplitLoad
}
