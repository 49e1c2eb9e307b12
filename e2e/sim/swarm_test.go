package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var forFlag = flag.Duration("sim.for", 0, "run fresh seeds of TestSwarm for this much real time")

// TestSwarm combines all faults and features. Each seed draws its own cluster and its own subset of them (swarm
// testing): with everything on at once, some faults would always mask others. Raft's safety properties are checked
// throughout, and the history, the watchers and the replicas at the end.
func TestSwarm(t *testing.T) {
	for end := time.Now().Add(*forFlag); ; {
		seeds(t, func(t *testing.T, seed uint64) { drawSwarm(seed).run(t) })
		if t.Failed() || time.Now().After(end) {
			return
		}
	}
}

// swarm is the plan of one run.
type swarm struct {
	opt    Options
	faults Faults
	on     map[string]bool // the features in use
	think  time.Duration
	names  []string // of the faults and features in use

	upgraded atomic.Bool // nodes start with the current release from now on
	// archiving is set during a recovery, which discards history without a grace period. The watchers' archive is
	// then updated with every sync.
	archiving atomic.Pointer[Watchers]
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
	}
	swarmFeatures = []struct {
		name string
		odds float64
	}{
		{"watchers", 0.5}, {"compaction", 0.5}, {"leases", 0.4}, {"auth", 0.25}, {"counts", 0.3}, {"membership", 0.3},
		{"repair", 0.5}, {"recovery", 0.2}, {"upgrade", 0.15}, {"small-buffers", 0.5}, {"long-timeout", 0.4},
		{"saturation", 0.3}, {"wide", 0.25},
	}
)

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func drawSwarm(seed uint64) *swarm {
	const ms = time.Millisecond
	rng := rand.New(rand.NewPCG(seed, 34))
	s := &swarm{faults: Targeted, on: map[string]bool{}, think: oneOf(rng, 40*ms, 100*ms, 100*ms, 300*ms)}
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
	for _, f := range swarmFaults {
		if rng.Float64() < f.odds {
			s.faults, s.names = s.faults|f.kinds, append(s.names, f.name)
		}
	}
	for _, f := range swarmFeatures {
		if rng.Float64() < f.odds && s.allows(f.name) {
			s.on[f.name], s.names = true, append(s.names, f.name)
		}
	}
	if s.on["wide"] { // enough leading nodes that watchers use the sequencer's record of activity
		s.opt.Nodes, s.opt.Replicas, s.opt.Splits, s.opt.Policy = 8, 3, 11, node.LeadersSpread
	}
	return s
}

// allows reports whether a feature can be combined with those drawn before it.
func (s *swarm) allows(feature string) bool {
	switch feature {
	case "upgrade":
		return !s.on["auth"] // auth needs a finished upgrade
	case "wide":
		return s.on["watchers"]
	case "long-timeout":
		return s.opt.Proof == node.ProofQuorum // sequencer leases need the same timeout on all nodes
	}
	return true
}

func (s *swarm) String() string {
	o := s.opt
	return fmt.Sprintf("%d nodes, replicas %d, splits %d, delay %v+%v, sync %v, leaders %q, proof %q, think %v: %s",
		o.Nodes, o.Replicas, o.Splits, o.Delay, o.Jitter, o.Sync, o.Policy, o.Proof, s.think, strings.Join(s.names, " "))
}

func (s *swarm) configure(i int, cfg *node.Config) {
	watchConfig(s.on["small-buffers"])(i, cfg)
	cfg.BcryptCost, cfg.AuthTokenTTL = 4, 3600
	wait := cfg.SyncDelay
	cfg.SyncDelay = func() {
		if watchers := s.archiving.Load(); watchers != nil {
			watchers.archiveSoon()
		}
		wait()
	}
	if s.on["repair"] {
		cfg.Balance.RepairAfter = 3 * time.Second // a node is replaced, and comes back after all
	}
	if s.on["saturation"] { // each node for six seconds out of eight, so that its queues linger
		cfg.CPUs = func() (used, cpus float64) { return min(float64((time.Now().Unix()/2+int64(i))%4), 1), 1 }
	}
	if s.on["long-timeout"] && i == 1 {
		cfg.ElectionTimeout = 3 * time.Second
	}
	if s.on["upgrade"] && s.isOld(i) {
		withoutForwarding(cfg)
	}
}

func (s *swarm) run(t *testing.T) {
	t.Log(s)
	c := New(t, s.opt)
	c.Logf("swarm: %v", s)
	if s.on["upgrade"] {
		c.unfinishUpgrade()
	}
	side := newSideLoads(c)
	defer side.stop()
	if s.on["auth"] {
		side.revocations()
	}
	if s.on["leases"] {
		side.leases()
	}
	if s.on["counts"] {
		side.counts()
	}
	w := c.StartClients(ClientOptions{Clients: 4, Think: s.think, Compact: s.on["compaction"], Timeout: 2 * time.Second})
	var watchers *Watchers
	if s.on["watchers"] {
		watchers = w.StartWatchers(WatchOptions{Streams: min(c.Size(), 4), Watchers: 2})
	}

	s.disturb(c)
	if s.on["recovery"] {
		s.loseQuorumAndRecover(c, w, watchers)
	}
	if s.on["upgrade"] {
		s.upgrade(c, side)
	}
	s.disturb(c)

	c.Eventually(3*time.Minute, fmt.Sprintf("seed %d: all replica changes end", c.Seed()), func() error { return s.settled(c) })
	side.finish()
	v := c.Verify(w)
	if watchers != nil {
		watchers.Verify(v.Revision)
	}
	c.compareReplicas(c.staying()[0].index)
	c.awaitNoRecords(t, 90*time.Second) // outcomes outlive a removed coordinator by half a minute
	t.Logf("%d writes acknowledged, %d nodes left", v.Acked, len(c.staying()))
}

// disturb injects faults, and changes the membership and the lease ranges meanwhile.
func (s *swarm) disturb(c *Cluster) {
	if s.on["leases"] {
		stop := c.churnLeaseRanges()
		defer func() {
			splits, merges := stop()
			c.t.Logf("%d splits and %d merges of lease ranges", splits, merges)
		}()
	}
	if !s.on["membership"] {
		c.Nemesis(*durationFlag, s.faults)
		return
	}
	op := c.startOperator()
	c.Nemesis(*durationFlag, s.faults)
	op.finish()
}

// settled returns nil if every range is fully replicated on the remaining members, and has no change in flight.
func (s *swarm) settled(c *Cluster) error {
	members := c.staying()
	want := s.opt.Replicas
	if len(members) < want {
		want = (len(members)-1)/2*2 + 1 // a joined node does not make an even number of replicas
	}
	return c.eachRange(members[0].index, func(d *ids.Descriptor) error {
		if len(d.Replicas) != d.Voters() || d.ID != ids.PlacementRange && d.Voters() < want {
			return fmt.Errorf("%v has the replicas %v", d, d.Replicas)
		}
		return nil
	})
}
