package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// swarmRun is a run of TestSwarm in progress.
type swarmRun struct {
	*swarm
	*sideLoads
	rng      *rand.Rand // belongs to the test's goroutine
	ports    clientPorts
	store    *failingStore // of backups
	clocks   wallClocks
	ledger   ledger
	zones    followerUse
	squeeze  squeeze
	w        *Clients // has no clients of its own, but tells the watchers of revisions and compactions
	watchers *Watchers

	atEnd  []func()                      // the last steps of workloads, after all faults
	copies []func(events []string) error // compare snapshots and replays with the history

	staggered []*Node // see takeStaggeredImages; the oldest first

	// archiving is set during a recovery, which discards history without a grace period. The watchers' archive is
	// then updated with every sync.
	archiving atomic.Bool
	destroyed atomic.Bool                               // destroyNodes has begun its recovery
	unrenewed atomic.Bool                               // the holders of the kept leases are disconnected
	roomy     atomic.Bool                               // see tightenDisk
	txnStep   atomic.Pointer[func(string, ids.Attempt)] // see atTxnSteps
	busy      atomic.Pointer[Cluster]                   // see modelCPUs
}

func (s *swarm) run(t *testing.T) {
	r := &swarmRun{swarm: s, rng: rand.New(rand.NewPCG(s.opt.Seed, 35)), store: newFailingStore()}
	r.ports.byNode = map[int]clientPort{}
	lowered := s.setThresholds()
	t.Cleanup(threshold.Reset)
	t.Cleanup(r.ports.close)
	t.Log(s)
	opt := s.opt
	opt.Configure = r.attach
	if s.on["lost-anchor"] {
		opt.NoRelay = AllNodes
	}
	r.sideLoads = newSideLoads(New(t, opt))
	defer r.stop()
	if r.zones.cluster.Store(r.c); s.on["zones"] {
		defer r.zones.report(t)
	}
	r.c.logs.genuine.Store(true)
	r.c.Logf("swarm: %v; thresholds: %v", s, lowered)
	if s.on["upgrade"] {
		r.c.unfinishUpgrade()
	}
	r.startWorkloads()
	for _, name := range s.episodes {
		r.runEpisode(name)
		if r.checkServed(r.c.without()); t.Failed() {
			return
		}
	}
	faulty := time.Since(r.c.start)
	if r.checkConverges(); !t.Failed() {
		r.checkHistory()
	}
	if s.on["recoveries"] && !t.Failed() {
		r.checkRecoveries(t)
	}
	if s.on["corruption"] && !t.Failed() {
		r.corruptReplica()
	}
	if s.on["lost-anchor"] && !t.Failed() {
		r.loseAnchor()
	}
	if s.on["destruction"] && !t.Failed() {
		r.destroyNodes()
	}
	if s.on["lost-neighbor"] && !t.Failed() {
		r.loseNeighbor()
	}
	if s.on["lost-placement"] && !t.Failed() {
		r.losePlacement(t)
	}
	if r.staggered != nil && !t.Failed() {
		r.restoreStaggeredImages(t)
	}
	t.Logf("%d requests, %d leases, revision %d; faults until %.0f s of %.0f s",
		len(r.ledger.requests), len(r.ledger.leases), r.w.seen(), faulty.Seconds(), time.Since(r.c.start).Seconds())
}

// setThresholds returns the thresholds that it has lowered at random.
func (s *swarm) setThresholds() (lowered []string) {
	lowered = threshold.Lower(rand.New(rand.NewPCG(s.opt.Seed, 37)), s.lowered)
	threshold.Set("node.engineBytesMin", tinyEngineBytes)
	if slices.Contains(s.episodes, "outage") {
		// "More than about 1,000 expired leases with locked keys delay the expiry of others". An outage expects no such delay.
		threshold.Set("lease.slowMax", 1024)
	}
	if s.on["saturation"] { // a light load must be enough to divide ranges
		threshold.Set("balancer.capacityMin", 1)
		threshold.Set("balancer.batchMin", 0)
		threshold.Set("balancer.saturatedSeconds", 1)
		threshold.Set("balancer.hotSeconds", 2)
		threshold.Set("rangegroup.samplesPerPiece", 2)
		threshold.Set("agent.sampleSeconds", 1)
	}
	s.setBalanceThresholds()
	if s.on["recut"] {
		setRecutThresholds()
	}
	if s.on["tight-disks"] {
		threshold.Set("snapshot.smallBytes", tightSnapshotBytes)
	}
	if s.on["tight-ranges"] {
		setTightThresholds()
	}
	if s.on["tiny-budgets"] {
		setTinyBudgets(s.opt.Seed)
	}
	if s.twoRevocationSlots() { // a few stuck revocations must be able to take all slots
		threshold.Set("lease.revokeConcurrencyDefault", 1)
		threshold.Set("lease.slowMax", 1)
	}
	if s.on["deletes-in-pieces"] {
		threshold.Set("overlay.scanKeysMax", 6)
		threshold.Set("pipeline.spanDeletionPieceDefault", 2)
	}
	if s.on["shared-batches"] { // a few clients must be enough to share a coordinator and its batches
		threshold.Set("txn.txnsCrowd", 1)
		threshold.Set("txn.flightsCrowd", 3)
		threshold.Set("txn.batchWeight", 2<<20)
	}
	if s.on["rival-batches"] {
		setRivalBatchThresholds()
		// With smaller windows, a watcher reads fewer revisions per second than these bursts write, and never catches up.
		threshold.Set("watch.windowBytes", 32<<10)
		threshold.Set("rangefeed.answerBytes", 32<<10)
	}
	return lowered
}

func (s *swarm) twoRevocationSlots() bool {
	return slices.Contains(s.episodes, "outage") && s.opt.Seed%2 == 1
}

// attach configures a node, and connects it to the run.
func (r *swarmRun) attach(i int, cfg *node.Config) {
	r.configure(i, cfg)
	if r.on["zones"] {
		r.zones.attach(i, cfg)
	}
	if r.on["small-node"] {
		modelCPUs(i, cfg, r.opt.Nodes, &r.busy)
	}
	if r.on["busy-sequencer"] {
		modelSequencerCPUs(i, cfg, &r.busy)
	}
	if r.on["recut"] {
		modelLeaderCPUs(i, cfg, &r.busy)
	}
	if r.on["tight-disks"] {
		r.tightenDisk(i, cfg)
	}
	if r.on["tight-ranges"] {
		r.squeeze.attach(i, cfg)
	}
	r.ports.listen(i, cfg)
	r.attachClock(i, cfg)
	cfg.TxnStep = func(point string, id ids.Attempt) {
		if f := r.txnStep.Load(); f != nil {
			(*f)(point, id)
		}
	}
	wait := cfg.SyncDelay
	cfg.SyncDelay = func() {
		if r.archiving.Load() {
			r.watchers.archiveSoon()
		}
		wait()
	}
}

// atTxnSteps has all coordinators call f between the steps of a transaction, until stop is called.
func (r *swarmRun) atTxnSteps(f func(point string, id ids.Attempt)) (stop func()) {
	r.txnStep.Store(&f)
	return func() { r.txnStep.Store(nil) }
}

func (r *swarmRun) at(n *Node) endpoint { return endpoint{n, &r.ports} }
func (r *swarmRun) anyNode() *Node      { return oneOf(r.rng, r.c.staying()...) }

func (r *swarmRun) startWorkloads() {
	r.w = r.c.StartClients(ClientOptions{Clients: -1, Compact: r.on["compaction"]})
	if r.on["auth"] {
		r.watchGuarded(r.revocations())
		tenant := r.addTenant()
		r.guardLeases(tenant)
		defer r.ownLeases(tenant) // last, so that the other loops keep their random sources
	}
	watch := WatchOptions{Streams: -1}
	if r.on["watchers"] {
		watch = WatchOptions{Streams: r.c.Size() + 2, Lasting: r.c.Size(), Watchers: oneOf(r.rng, 1, 2, 4), Slow: 3, Stall: 3 * time.Second}
		watch.Overtaken = r.on["compaction"]
	}
	r.watchers = r.w.StartWatchers(watch)
	for _, w := range []struct {
		feature string
		start   func()
	}{
		{"leases", func() { r.keepLeases(16); r.every(3*r.think, r.useLeases) }},
		{"quotas", r.limitPrefix}, {"backups", r.scheduleBackups}, {"snapshots", r.takeSnapshots}, {"rules", r.changeRules},
		{"adoption", r.adopt},
		{"counts", func() { r.counts(); r.every(3*time.Second, r.paginate) }},
		{"bursts", func() { r.every(2*time.Second, r.burst) }},
		{"crowds", func() { r.every(2*time.Second, r.crowd) }},
		{"chains", func() { r.every(2*time.Second, r.chain) }},
		{"rival-batches", func() { r.every(2*time.Second, r.rivalBatches) }},
		{"chains", func() { r.every(2*time.Second, r.createFiles) }},
		{"past-counts", func() { r.every(600*time.Millisecond, r.countPast) }},
		{"compaction", func() { r.every(oneOf(r.rng, 2*time.Second, 4*time.Second, 4*time.Second), r.compact) }},
		{"invalid-settings", func() { r.every(3*time.Second, r.putInvalidSetting) }},
		{"inspection", func() { r.every(time.Second, r.inspect); r.every(time.Second, r.listTransactions) }},
		{"inspection", func() { r.every(4*time.Second, r.previewSplit) }},
	} {
		if r.on[w.feature] {
			w.start()
		}
	}
	for range 4 {
		r.every(2*r.think, r.request)
	}
	if r.on["auth"] {
		r.moveNamespaces()
		r.every(4*time.Second, r.startClient)
		r.recycleTenant()
		r.loadIntoNewTenants()
	}
	if r.on["stray-joins"] {
		r.every(3*time.Second, r.joinAsStray)
	}
}

// checkConverges checks that the faults have left nothing behind.
func (r *swarmRun) checkConverges() {
	r.c.Logf("the faults have ended")
	r.pause()
	r.roomy.Store(true)
	r.c.slowAllLinks(100 * time.Microsecond) // waiting is most of the cost of a run
	r.awaitSteps()
	for _, step := range r.atEnd {
		step()
	}
	r.endLeases()
	r.stop()
	r.expect(repairedWithin, "the replicas match the directory", r.converged)
	r.expect(repairedWithin, "the cluster reports that it is healthy", r.healthy)
	// Outcomes outlive a removed coordinator by half a minute.
	r.expect(90*time.Second, "nothing is left of any transaction", func(ctx context.Context) error {
		locks, outcomes, err := txnRecordsOn(ctx, r.c.staying())
		if locks+outcomes > 0 {
			return fmt.Errorf("the nodes hold %d locks and %d outcomes", locks, outcomes)
		}
		return err
	})
}

// checkHistory compares all responses, events, replicas and backups with the versions that the nodes have stored.
func (r *swarmRun) checkHistory() {
	for _, n := range r.c.staying() {
		past := listAllKeys()
		past.Revision, past.Serializable = max(r.rng.Int64N(r.w.seen()), r.w.compactAsked.Load()), true
		r.expect(servedWithin, fmt.Sprintf("node %d writes, and lists all keys", n.index), func(ctx context.Context) error {
			return errors.Join(r.send(ctx, n, r.newPut(Key(r.rng.IntN(Keys)), 0)).err, r.send(ctx, n, listAllKeys()).err, r.send(ctx, n, past).err)
		})
	}
	for _, violation := range r.watchers.judgeEvents(r.w.seen()).Violations {
		r.errorf("%v", violation)
	}
	if err := r.ledger.check(newModelStore(r.watchers.archive)); err != nil {
		r.errorf("%v", err)
	}
	var events []string
	for _, e := range r.watchers.archive.sorted(false) {
		events = append(events, eventText(e.Mod, []byte(e.Key), e.Deleted, e.Create, e.Version, []byte(e.Value)))
	}
	for _, compare := range append(r.copies, r.compareBackups) {
		if err := compare(events); err != nil {
			r.errorf("a backup, snapshot or replay differs from the history: %v", err)
		}
	}
	r.c.compareReplicas(r.anyNode().index)
	r.c.checkGarbage(!r.w.recovered.Load())
}
