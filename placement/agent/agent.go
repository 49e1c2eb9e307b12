package agent

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// Agent is this node's half of placement. It reports on the ranges that this node leads, executes the steps
// that the placement leader plans, and repairs what no other node notices.
type Agent struct {
	cfg       Config
	deps      Deps
	node      ids.NodeID
	log       *zap.Logger
	engine    *storage.Engine
	ranges    *rangegroup.Host
	placement *placement.Client
	client    RangeClient
	peers     Peers

	leadership   *leadership
	colocation   atomic.Uint32 // colocateNone, colocateNew or colocateAll
	seeding      atomic.Int32  // number of early reports that are due because a range led here has a new learner
	descriptions descriptions
	frozen       descriptions // ranges that have long waited for the outcome of a merge
	disk         diskMonitor
	spaceChecks  atomic.Uint64 // see diskMeasurement.number
	alarms       alarms
	searches     chan splitSearch
	compactAt    chan ids.Revision        // capacity 1: compact the engine once the history below this floor is removed
	unreachable  atomic.Pointer[[]uint64] // live nodes that lead ranges and that this node cannot reach
	features     atomic.Pointer[[]string] // the cluster's enabled features
}

// New returns an agent that does nothing until Run.
func New(c Config, d Deps) *Agent {
	a := &Agent{
		cfg: c, deps: d, node: c.Node, log: c.Logger,
		engine: d.Engine, ranges: d.Ranges, placement: d.Placement, client: d.Client, peers: d.Peers,
		leadership: newLeadership(), compactAt: make(chan ids.Revision, 1),
		searches: make(chan splitSearch, splitSearchesMax),
	}
	a.descriptions.kick, a.frozen.kick = make(chan struct{}, 1), make(chan struct{}, 1)
	a.disk.kick = make(chan struct{}, 1)
	a.colocation.Store(colocationMode(&c.Balance))
	return a
}

// Run does the agent's work until the context ends.
func (a *Agent) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for _, loop := range []func(context.Context){
		a.runLeaders, a.runDescriptions, a.runReports, a.runMerges, a.runProbes,
		a.runChecks, a.runSettings, a.runLateCompactions, a.runSplitSearches, a.runSpaceChecks,
	} {
		wg.Go(func() { loop(ctx) })
	}
	wg.Wait()
}

// Led is called when a range with a replica here has another leader, or the replica is gone.
func (a *Agent) Led(c rangegroup.Led) { a.leadership.note(a.node, c) }

// InForce reports whether a feature of package catalog is in force. It is false until the placement leader has
// said so in the reply to a report.
func (a *Agent) InForce(feature string) bool {
	features := a.features.Load()
	return features != nil && slices.Contains(*features, feature)
}
