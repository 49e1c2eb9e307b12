package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

var forFlag = flag.Duration("sim.for", 0, "run fresh seeds of TestSwarm for this much real time")

// TestSwarm combines all faults and features. Each seed draws its own cluster and its own subset of them (swarm
// testing): with everything on at once, some faults would always mask others. Raft's safety properties are checked
// throughout, liveness during outages and after each episode, and the history at the end. Start reading at swarm.run.
//
//longtest:quick
//longtest:search -sim.seeds=20
//longtest:search -sim.seeds=10 -sim.zones
//longtest:search -sim.seeds=10 -sim.mode=crashes
//longtest:search -sim.seeds=10 -sim.mode=mishaps
//longtest:search -sim.seeds=10 -sim.mode=transactions
//longtest:search -sim.seeds=10 -sim.mode=lost-anchor
//longtest:search -sim.seeds=10 -sim.mode=recoveries
//longtest:search -sim.seeds=10 -sim.mode=outage
//longtest:search -sim.seeds=10 -sim.mode=no-sequencer
//longtest:search -sim.seeds=10 -sim.mode=idle
//longtest:search -sim.seeds=10 -sim.mode=absence
//longtest:search -sim.seeds=10 -sim.mode=storm
//longtest:search -sim.seeds=10 -sim.mode=latent-corruption
//longtest:search -sim.seeds=4 -sim.mode=on-demand
//longtest:search -sim.seeds=4 -sim.mode=small-node
//longtest:search -sim.seeds=4 -sim.mode=busy-sequencer
//longtest:search -sim.seeds=4 -sim.mode=recut
//longtest:search -sim.seeds=4 -sim.mode=linked
//longtest:search -sim.seeds=4 -sim.mode=tight-ranges
//longtest:search -sim.seeds=4 -sim.mode=tiny-budgets
//longtest:search -sim.seeds=4 -sim.mode=head-compaction
func TestSwarm(t *testing.T) {
	for end := time.Now().Add(*forFlag); ; {
		seeds(t, func(t *testing.T, seed uint64) {
			s, err := drawInMode(seed, *modeFlag)
			if err != nil {
				t.Fatal(err)
			}
			if seed%2 == 0 { // the others recover as with a wrong clock
				sleepUntilTheLineRuns()
			}
			s.run(t)
		})
		if t.Failed() || time.Now().After(end) {
			return
		}
	}
}

// swarm is the plan of one run.
type swarm struct {
	opt      Options
	faults   Faults
	on       map[string]bool // the features in use
	think    time.Duration
	lowered  float64  // the share of the size thresholds that are lowered
	episodes []string // see swarmEpisodes and swarmMishaps
	names    []string // of the faults and features in use

	memTable, cache int64 // bytes; 0: the defaults, which hold all data

	upgraded atomic.Bool // nodes start with the current release from now on
}

// The odds of each fault and feature being in a run. Crashes, partitions and moves are more likely, because most
// protocol bugs need several of them at once.
var (
	swarmFaults = []struct {
		name  string
		kinds Faults
		odds  float64
	}{
		{"kills", Kills, 0.6}, {"power", PowerLoss, 0.6}, {"restarts", Restarts, 0.4}, {"points", CrashPoints, 0.6},
		{"cuts", Cuts, 0.4}, {"partitions", Partitions, 0.8}, {"partial", Partial, 0.4}, {"suspends", Suspends, 0.3},
		{"slow-links", SlowLinks, 0.4}, {"slow-apply", SlowApply, 0.7}, {"depose", Depose, 0.5}, {"majority", Majority, 0.6},
		{"transfers", Transfers, 0.5}, {"splits", Splits, 0.5}, {"merges", Merges, 0.5}, {"moves", Moves, 0.8},
		{"stops", Stops, 0.3},
	}
	swarmFeatures = []struct {
		name string
		odds float64
	}{
		{"watchers", 0.8}, {"compaction", 0.4}, {"leases", 0.65}, {"lease-ranges", 0.5}, {"checkpoints", 0.3}, {"bursts", 0.5},
		{"counts", 0.3}, {"auth", 0.2}, {"upgrade", 0.1}, {"quotas", 0.15}, {"rules", 0.2}, {"invalid-settings", 0.2},
		{"backups", 0.1}, {"snapshots", 0.1}, {"inspection", 0.25}, {"membership", 0.2}, {"repair", 0.4}, {"recovery", 0.1},
		{"small-buffers", 0.4}, {"long-timeout", 0.25}, {"saturation", 0.2}, {"wide", 0.15}, {"memory-limit", 0.5},
		{"slow-coordinators", 0.3}, {"small-ranges", 0.1}, {"corruption", 0.05}, {"lost-anchor", 0.3}, {"bounce", 0.25},
		{"no-sequencer", 0.25}, {"crowds", 0.15}, {"past-counts", 0.25}, {"large-values", 0.3},
		{"destruction", 0.2}, {"applications", 0.7},
	}
)

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func drawSwarm(seed uint64) *swarm {
	const ms = time.Millisecond
	rng := rand.New(rand.NewPCG(seed, 34))
	s := &swarm{faults: Targeted, on: map[string]bool{}, think: oneOf(rng, 100*ms, 200*ms, 200*ms, 400*ms)}
	s.opt = Options{
		Seed: seed, CheckRaft: true, ExitOnError: true, Configure: s.configure,
		Nodes:    oneOf(rng, 1, 2, 3, 3, 3, 4, 4, 4, 5, 5, 5, 5, 5, 6, 7),
		Replicas: oneOf(rng, 1, 2, 3, 3, 3, 3, 3, 3, 3, 5, -1),
		Splits:   oneOf(rng, -1, 1, 2, 3, 5),
		Delay:    oneOf(rng, ms/5, ms, 4*ms, 12*ms, 25*ms),
		Sync:     oneOf(rng, ms/2, ms/2, 5*ms),
		Policy:   oneOf(rng, "", node.LeadersGathered, node.LeadersSpread),
		Proof:    oneOf(rng, node.ProofQuorum, node.ProofQuorum, node.ProofQuorum, node.ProofLease),
	}
	s.opt.Replicas, s.opt.Jitter = min(s.opt.Replicas, s.opt.Nodes), s.opt.Delay/oneOf[time.Duration](rng, 1, 4, 10)
	s.drawZones()
	for _, f := range swarmFaults {
		if rng.Float64() < f.odds {
			s.faults, s.names = s.faults|f.kinds, append(s.names, f.name)
		}
	}
	for _, f := range swarmFeatures {
		if rng.Float64() < f.odds && s.allows(f.name) {
			s.use(f.name)
		}
	}
	if seed%7 == 3 && s.allows("adoption") { // a draw would change the episodes of every seed
		s.use("adoption")
	}
	if seed%11 == 4 && s.allows("stray-joins") {
		s.use("stray-joins")
	}
	if seed%7 == 5 {
		s.use("tight-disks")
	}
	if s.on["wide"] { // enough ranges and leading nodes that watchers use node claims and the sequencer's record of activity
		s.opt.Nodes, s.opt.Replicas, s.opt.Splits, s.opt.Policy = 6, 3, 8, node.LeadersSpread
	}
	s.lowered = oneOf(rng, 0, 0.3, 0.6, 0.6, 1)
	s.drawEpisodes(rng)
	s.drawDisks(rng)
	if (s.on["destruction"] || slices.Contains(s.episodes, "outage")) && rng.IntN(4) > 0 {
		s.use("shared-batches")
	}
	return s
}

// drawEpisodes combines a storm with one other episode. Those that involve a node without a replica, or a range that
// fails alone, need a large enough cluster.
func (s *swarm) drawEpisodes(rng *rand.Rand) {
	other := oneOf(rng, "storm", "storm", "storm", "outage", "idle", "absence")
	switch sharded := s.opt.Replicas > 0 && s.opt.Replicas < s.opt.Nodes; {
	case s.on["recovery"]:
		other = "recovery"
	case sharded && s.opt.Nodes >= 5:
		other = oneOf(rng, "storm", "outage", "outage", "outage", "idle", "reshape")
	case sharded:
		other = oneOf(rng, "storm", "idle", "reshape", "reshape", "absence")
	}
	switch other {
	case "absence":
		s.on["repair"] = true
	case "reshape": // some watchers are fed by the leaders, which stay where they are put
		s.opt.Splits, s.opt.Policy = max(s.opt.Splits, 5), node.LeadersSpread
		s.opt.Delay, s.opt.Jitter = s.opt.Delay/5, s.opt.Jitter/5
	}
	s.episodes = oneOf(rng, []string{"storm", other}, []string{other, "storm"})
	if s.on["destruction"] && other == "storm" {
		s.episodes = s.episodes[:1] // destroyNodes takes the time of the second one
	}
	if s.on["upgrade"] {
		s.episodes = slices.Insert(s.episodes, 1, "upgrade")
	}
	for _, name := range []string{"no-sequencer", "bounce"} {
		if s.on[name] {
			s.episodes = slices.Insert(s.episodes, rng.IntN(len(s.episodes)+1), name)
		}
	}
	if s.on["bursts"] && rng.IntN(4) == 0 {
		s.episodes = append(s.episodes, "stuck-leader")
	}
}

// allows reports whether a feature can be combined with those drawn before it.
func (s *swarm) allows(feature string) bool {
	switch feature {
	case "upgrade":
		return !s.on["auth"] // its tenants are retired, which needs a finished upgrade
	case "rules":
		return !s.on["upgrade"] // so do strict rules
	case "lease-ranges", "checkpoints", "no-sequencer":
		return s.on["leases"]
	case "lost-anchor":
		return s.on["wide"] || s.opt.Nodes >= 5 && s.opt.Replicas == 3 && s.opt.Policy == node.LeadersSpread
	case "applications":
		return !s.on["small-ranges"] // each receipt would get a range
	case "destruction":
		return s.allows("applications") && s.opt.Nodes >= 3 && !s.on["lost-anchor"]
	case "wide":
		return s.on["watchers"]
	case "long-timeout":
		return s.opt.Proof == node.ProofQuorum // sequencer leases need the same timeout on all nodes
	}
	return true
}

func (s *swarm) String() string {
	o := s.opt
	return fmt.Sprintf("%d nodes, replicas %d, splits %d, delay %v+%v, sync %v, leaders %q, proof %q, think %v, lowered %v, %v: %s",
		o.Nodes, o.Replicas, o.Splits, o.Delay, o.Jitter, o.Sync, o.Policy, o.Proof, s.think, s.lowered, s.episodes, strings.Join(s.names, " "))
}

func (s *swarm) configure(i int, cfg *node.Config) {
	watchConfig(s.on["small-buffers"])(i, cfg)
	if s.on["small-buffers"] { // down to a few events, so that queues are evicted
		cfg.WatchBufferBytes >>= 2 * ((s.opt.Seed + uint64(i)) % 4)
	}
	cfg.BcryptCost, cfg.AuthTokenTTL = 4, 3600
	cfg.Labels = map[string]string{"node": fmt.Sprint(i)} // for placement rules
	if s.memTable > 0 {
		cfg.MemTableBytes, cfg.CacheBytes = uint64(s.memTable), s.cache
	}
	if s.on["scarce-room"] && i%2 == 1 { // floors expire within seconds, also for leaders that have room
		cfg.Room = func() int64 { return 32 << 10 }
	}
	if s.on["stray-joins"] {
		cfg.InitialClusterToken = swarmToken
	}
	if s.on["checkpoints"] {
		cfg.LeaseCheckpointInterval = time.Second
	}
	if s.on["memory-limit"] {
		cfg.MemoryLimit = 256 << 20
	}
	if s.on["small-ranges"] { // placement splits and merges on its own
		if cfg.Balance.MergeAfter = 5 * time.Second; !s.splitsOnDemand() {
			cfg.Balance.SplitBytes, cfg.Balance.SplitLoad = 128, 10
		}
	}
	if s.on["linked"] {
		cfg.Balance.MergeAfter = linkedMergeAfter
	}
	if s.on["repair"] {
		cfg.Balance.RepairAfter = 3 * time.Second // a node is replaced, and comes back after all
	}
	if s.on["saturation"] { // each node for 18 seconds out of 24, so that its queues linger and its ranges are divided
		cfg.CPUs = func() (used, cpus float64) { return min(float64((time.Now().Unix()/6+int64(i))%4), 1), 1 }
	}
	if s.on["long-timeout"] && i == 1 {
		cfg.ElectionTimeout = 3 * time.Second
	}
}
