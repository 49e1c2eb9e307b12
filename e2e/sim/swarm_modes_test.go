package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

var modeFlag = flag.String("sim.mode", "", "run short seeds of TestSwarm with only `crashes`, with any of the mishaps, or with the mishap of this name")

// mishap is an episode in which a disk, an address or a clock is not what its node believes. A run with a mishap has
// at least three replicas of each range, and no pending upgrade.
type mishap struct {
	name    string // also a key of swarm.on
	run     func(*swarmRun)
	prepare func(*swarm) // adjusts the plan; may be nil
}

var swarmMishaps = []mishap{
	{name: "flipped-bits", run: (*swarmRun).flipBits},
	{name: "clock-steps", run: (*swarmRun).stepClocks, prepare: prepareClockSteps},
}

// leanFeatures are those that cost little CPU time. The modes have no others, so that hundreds of seeds are affordable.
var leanFeatures = map[string][]string{
	"crashes": {"upgrade", "long-timeout", "memory-limit"},
	"mishaps": {"watchers", "compaction", "leases", "counts", "repair", "small-buffers", "long-timeout", "memory-limit"},
}

// drawInMode returns the plan of a seed for a value of -sim.mode.
func drawInMode(seed uint64, mode string) (*swarm, error) {
	rng := rand.New(rand.NewPCG(seed, 38))
	switch mode {
	case "":
		s := drawSwarm(seed)
		// A mishap includes the faults of a storm, and takes its place.
		if s.toleratesMishaps() && rng.IntN(3) == 0 && len(swarmMishaps) > 0 {
			s.episodes[slices.Index(s.episodes, "storm")] = s.enable(oneOf(rng, swarmMishaps...))
		}
		return s, nil
	case "crashes":
		s := drawLean(seed, rng, leanFeatures["crashes"], Kills|PowerLoss|CrashPoints|Majority)
		s.episodes = []string{"crashes"}
		if s.on["upgrade"] {
			s.episodes = append(s.episodes, "upgrade", "crashes")
		}
		return s, nil
	}
	s := drawLean(seed, rng, leanFeatures["mishaps"], ^slowVolumes)
	for _, i := range rng.Perm(len(swarmMishaps)) {
		if m := swarmMishaps[i]; mode == m.name || mode == "mishaps" && (len(s.episodes) == 0 || rng.IntN(20) == 0) {
			s.episodes = append(s.episodes, s.enable(m))
		}
	}
	if len(s.episodes) == 0 {
		return nil, fmt.Errorf("invalid -sim.mode %q: expected crashes, mishaps, or a name in swarmMishaps", mode)
	}
	return s, nil
}

// drawLean returns a plan with a small cluster, a light load, some of the given features and faults, and no episodes.
func drawLean(seed uint64, rng *rand.Rand, features []string, faults Faults) *swarm {
	full := drawSwarm(seed)
	s := &swarm{opt: full.opt, faults: full.faults & faults, on: map[string]bool{}, think: 400 * time.Millisecond, lowered: full.lowered}
	s.opt.Nodes, s.opt.Replicas, s.opt.Splits = oneOf(rng, 3, 3, 3, 4, 4, 5), 3, oneOf(rng, 1, 1, 2)
	s.opt.Configure, s.opt.volume = s.configure, nil
	for _, f := range swarmFaults {
		if s.faults&f.kinds != 0 {
			s.names = append(s.names, f.name)
		}
	}
	for _, name := range features {
		if full.on[name] {
			s.on[name], s.names = true, append(s.names, name)
		}
	}
	return s
}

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
