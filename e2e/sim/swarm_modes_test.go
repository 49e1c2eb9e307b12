package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

const modeNames = "crashes, transactions, lost-anchor, recoveries, mishaps, tiny-budgets, head-compaction, or a name in soloEpisodes or swarmMishaps"

var modeFlag = flag.String("sim.mode", "", "run short seeds of TestSwarm in this `mode`: "+modeNames)

// soloEpisodes are modes that run only the episode of that name. Each adjusts the plan to a case that few ordinary seeds draw.
var soloEpisodes = map[string]func(*swarm){
	"outage":       func(s *swarm) { s.spread(); s.use("leases") },
	"no-sequencer": func(s *swarm) { s.use("leases") },
	"idle":         (*swarm).spread,
	"absence":      func(s *swarm) { s.use("repair") },
	"storm":        func(s *swarm) { s.use("watchers", "compaction") },
	"on-demand":    prepareOnDemand,
	"small-node":   prepareSmallNode,
	"recut":        prepareRecut,
	"linked":       prepareLinked,
	"tight-ranges": prepareTightRanges,

	"busy-sequencer":    prepareBusySequencer,
	"latent-corruption": func(s *swarm) { s.opt.Nodes += int(s.opt.Seed % 2) }, // a move needs a spare node
}

// mishap is an episode in which a disk, an address or a clock is not what its node believes, or a tool does not wait.
// A run with a mishap has at least three replicas of each range, and no pending upgrade.
type mishap struct {
	name    string // also a key of swarm.on
	run     func(*swarmRun)
	prepare func(*swarm) // adjusts the plan; may be nil
}

var swarmMishaps = []mishap{
	{name: "rollback", run: (*swarmRun).rollBack, prepare: withAddresses},
	{name: "clones", run: (*swarmRun).clone, prepare: withAddresses},
	{name: "staggered-images", run: (*swarmRun).takeStaggeredImages, prepare: withAddresses},
	{name: "new-addresses", run: (*swarmRun).changeAddresses, prepare: withAddresses},
	{name: "new-spellings", run: (*swarmRun).changeSpellings, prepare: withAddresses},
	{name: "flipped-bits", run: (*swarmRun).flipBits},
	{name: "read-errors", run: (*swarmRun).failReads},
	{name: "clock-steps", run: (*swarmRun).stepClocks, prepare: prepareClockSteps},
	{name: "rollout", run: (*swarmRun).rollOut},
	{name: "live-removal", run: (*swarmRun).removeLiveNode},
}

// The modes have only features that cost little CPU time, so that hundreds of seeds are affordable.
var (
	crashFeatures  = []string{"upgrade", "long-timeout", "memory-limit"}
	mishapFeatures = []string{"watchers", "compaction", "leases", "bursts", "counts", "repair", "small-buffers", "long-timeout", "memory-limit"}
)

// drawInMode returns the plan of a seed for a value of -sim.mode.
func drawInMode(seed uint64, mode string) (*swarm, error) {
	rng := rand.New(rand.NewPCG(seed, 38))
	switch mode {
	case "":
		s := drawSwarm(seed)
		// A mishap includes the faults of a storm, and takes its place.
		if s.toleratesMishaps() && seed%3 == 0 {
			s.episodes[slices.Index(s.episodes, "storm")] = s.enable(oneOf(rng, swarmMishaps...))
		}
		s.drawTransactions(0.15)
		// The other seeds end with a corrupt block, unless their ranges are too small to have several blocks.
		if s.toleratesMishaps() && seed%3 != 0 && !s.on["small-ranges"] {
			s.episodes = append(s.episodes, "latent-corruption")
		}
		if seed%3 == 2 && s.on["compaction"] {
			s.use("scarce-room")
		}
		if seed%4 == 1 && s.allows("applications") { // the keys must not get a range each
			s.useRecoveries()
		}
		return s, nil
	case "recoveries":
		s := drawLean(seed, rng, []string{"compaction", "repair", "long-timeout"}, ^slowVolumes)
		s.opt.Nodes = oneOf(rng, 2, 3, 3, 3, 3, 4, 5, 6)
		s.opt.Replicas = min(s.opt.Nodes, 3)
		s.use(oneOf(rng, "deletes-in-pieces", "shared-batches"))
		s.episodes = []string{"calm"}
		s.useRecoveries()
		return s, nil
	case "tiny-budgets":
		s, err := drawInMode(seed, "")
		s.use("watchers", "small-buffers", "memory-limit", mode)
		return s, err
	case "head-compaction":
		s, err := drawInMode(seed, "")
		s.use("watchers", "compaction", mode)
		if seed%2 == 1 {
			s.use("scarce-room")
		}
		return s, err
	case "transactions":
		s := drawLean(seed, rng, mishapFeatures, ^slowVolumes)
		s.drawTransactions(1)
		return s, nil
	case "lost-anchor":
		s := drawLean(seed, rng, mishapFeatures, ^(slowVolumes | Merges))
		s.spread()
		s.use(mode)
		s.episodes = []string{"storm"}
		return s, nil
	case "crashes":
		// Splits and moves are part of the load: they ingest tables, which are durable in another way than writes.
		s := drawLean(seed, rng, crashFeatures, Kills|PowerLoss|CrashPoints|Majority|Targeted|Splits|Moves)
		s.episodes = []string{"crashes"}
		if s.on["upgrade"] {
			s.episodes = append(s.episodes, "upgrade", "crashes")
		}
		return s, nil
	}
	s := drawLean(seed, rng, mishapFeatures, ^slowVolumes)
	if prepare := soloEpisodes[mode]; prepare != nil {
		prepare(s)
		s.episodes = []string{mode}
		return s, nil
	}
	s.opt.Nodes += oneOf(rng, 0, 0, 2)
	s.opt.Splits += oneOf(rng, 0, 2)
	for _, i := range rng.Perm(len(swarmMishaps)) {
		if m := swarmMishaps[i]; mode == m.name || mode == "mishaps" && (len(s.episodes) == 0 || rng.IntN(12) == 0) {
			s.episodes = append(s.episodes, s.enable(m))
		}
	}
	if len(s.episodes) == 0 {
		return nil, fmt.Errorf("invalid -sim.mode %q: expected %s", mode, modeNames)
	}
	return s, nil
}

// drawLean returns a plan with a small cluster, a light load, some of the given features and faults, and no episodes.
func drawLean(seed uint64, rng *rand.Rand, features []string, faults Faults) *swarm {
	full := drawSwarm(seed)
	s := &swarm{opt: full.opt, faults: full.faults & faults, on: map[string]bool{}, think: 400 * time.Millisecond, lowered: full.lowered}
	s.opt.Nodes, s.opt.Replicas, s.opt.Splits = oneOf(rng, 3, 3, 3, 4, 4, 5), 3, oneOf(rng, 1, 1, 2)
	s.opt.Configure, s.opt.volume = s.configure, nil
	s.drawZones()
	s.memTable, s.cache = full.memTable, full.cache
	for _, f := range swarmFaults {
		if s.faults&f.kinds != 0 {
			s.names = append(s.names, f.name)
		}
	}
	for _, name := range features {
		if full.on[name] {
			s.use(name)
		}
	}
	return s
}

// use adds features to the plan.
func (s *swarm) use(features ...string) {
	for _, name := range features {
		if !s.on[name] {
			s.on[name], s.names = true, append(s.names, name)
		}
	}
}

// useRecoveries adds checkRecoveries to the plan. That destroys nodes only if no later step needs them.
func (s *swarm) useRecoveries() {
	s.use("recoveries")
	later := []string{"corruption", "lost-anchor", "destruction", "lost-neighbor", "lost-placement", "staggered-images"}
	if !slices.ContainsFunc(later, func(name string) bool { return s.on[name] }) {
		s.use("lost-quorum")
	}
}

// spread enlarges the cluster, so that one range can lose its quorum while others keep theirs.
func (s *swarm) spread() { s.opt.Nodes, s.opt.Splits, s.opt.Policy = 6, 5, node.LeadersSpread }

func (s *swarm) toleratesMishaps() bool {
	replicated := s.opt.Replicas >= 3 || s.opt.Replicas < 0 && s.opt.Nodes >= 3
	return replicated && !s.on["rules"] && !s.on["upgrade"] && !s.on["recovery"]
}

// enable prepares the plan for a mishap, and returns the name of its episode.
func (s *swarm) enable(m mishap) string {
	if s.on[m.name] = true; m.prepare != nil {
		m.prepare(s)
	}
	return m.name
}

func (r *swarmRun) runEpisode(name string) {
	r.c.Logf("episode: %s", name)
	if i := slices.IndexFunc(swarmMishaps, func(m mishap) bool { return m.name == name }); i >= 0 {
		swarmMishaps[i].run(r)
	} else {
		swarmEpisodes[name](r)
	}
}
