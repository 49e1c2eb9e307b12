package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Options are the parameters of a cluster. The zero value of a field means its default.
type Options struct {
	Nodes int // default 3
	// Replicas is the value of --replicas. With more than three nodes it defaults to 3, so that every node lacks
	// some ranges. Negative: the flag is not set, and the replication factor follows the members.
	Replicas int
	// Splits is the number of keys at which the user space is split at the start. They are spread evenly over
	// the keys of the workload, see Key. One key makes two ranges. Default 4; negative: none.
	Splits int
	Seed   uint64 // default: random; the test prints it

	// Delay is the least delay of a message. Up to Jitter is added (default 200 µs and 300 µs).
	Delay, Jitter time.Duration
	// Sync is the average duration of a sync (default 500 µs; negative: 0). One in fifty takes thirty times
	// as long.
	Sync time.Duration
	// Drift is the greatest error of the rate of a node's clock, as a share (default 0.04; negative: 0).
	Drift float64

	Policy node.LeaderPolicy   // default: auto
	Proof  node.SequencerProof // default: quorum

	// Disk returns the first content of the disk of node i, counted from 1. The node's directory is /n<i>.
	// nil: empty disks.
	Disk func(i int) *vfs.MemFS

	// NoRelay reports whether node i neither relays nor accepts relayed messages. nil: all nodes do.
	NoRelay func(i int) bool

	// Addresses makes a node reach its peers only at the addresses that it knows. By default, their IDs are enough.
	Addresses bool

	// CheckRaft checks Raft's safety properties on all replicas at all times, and audits the disks (durability.go). A
	// test that discards committed entries on purpose, by a recovery or a replaced disk, cannot use it.
	CheckRaft bool

	// ExitOnError ends a process that reports a fatal error, as pontoon server does, so that its clients move to other
	// nodes. By default it stays, and the test can inspect it.
	ExitOnError bool

	// Configure may change a node's configuration before each of its starts. i counts nodes from 1.
	Configure func(i int, cfg *node.Config)

	// ownLiveness makes each node's election timeout its transport's liveness timeout. By default, that is 1 s.
	ownLiveness bool

	// volume puts each node's files on a modelled disk. It needs replay.Active. nil: only Sync takes time.
	volume *diskmodel.Options
}

func (o Options) withDefaults() Options {
	set := func(d *time.Duration, value time.Duration) {
		if *d == 0 {
			*d = value
		}
	}
	set(&o.Delay, 200*time.Microsecond)
	set(&o.Jitter, 300*time.Microsecond)
	set(&o.Sync, 500*time.Microsecond)
	if o.Nodes == 0 {
		o.Nodes = 3
	}
	if o.Replicas == 0 && o.Nodes > 3 {
		o.Replicas = 3
	}
	if o.Splits == 0 {
		o.Splits = 4
	}
	if o.Drift == 0 {
		o.Drift = 0.04
	}
	if o.Seed == 0 {
		o.Seed = rand.Uint64()
	}
	return o
}

// Keys is the number of keys of the workload. They are Key(0) … Key(Keys-1), in order.
const Keys = 30

// All keys of the workload lie between these two. Tests may use other keys beside them.
const keysStart, keysEnd = "k", "l"

// Key is the workload's i-th key.
func Key(i int) string { return fmt.Sprintf("k%02d", i) }

// linger is how long questions of the gossip may wait for answers after the cluster is closed. See
// gossip.Linger.
const linger = 5 * time.Second

// readyWithin is the longest time that a cluster without faults may need until it serves, in virtual time.
const readyWithin = 10 * time.Second

// Cluster is a cluster under test. All methods may be called from any goroutine of the test's bubble, unless
// their comment says otherwise.
type Cluster struct {
	t     testing.TB
	opt   Options
	start time.Time
	net   *simnet.Network
	logs  *logs
	wg    sync.WaitGroup // calls, and processes that are ending
	ended sync.Once

	merges atomic.Int64 // number of merges that succeeded
	floors floors
	token  atomic.Pointer[string] // of the workloads, if auth is enabled

	raft       raftChecker
	ceiling    ceilingChecker
	raftFailed sync.Once // one violation causes many more
	moments    chan moment
	nemeses    atomic.Uint64 // calls of Nemesis, each of which draws different faults
	subnets    atomic.Int64  // calls of newSite

	mu struct {
		sync.Mutex
		nodes    []*Node
		copies   []*Node    // see newCopy
		rng      *rand.Rand // decides what power failures leave on disks
		clients  []*Clients
		watchers []*Watchers
	}
}

// New starts a cluster and waits until every node serves clients. It must be called in a synctest bubble. The
// cluster is closed at the end of the bubble.
func New(t testing.TB, opt Options) *Cluster {
	t.Helper()
	opt = opt.withDefaults()
	t.Logf("sim: seed %d", opt.Seed)
	c := &Cluster{t: t, opt: opt, start: time.Now(), logs: newLogs(t, opt.Seed), moments: make(chan moment)}
	c.mu.rng = rand.New(rand.NewPCG(opt.Seed, 1))
	c.ceiling.usedBefore = map[uint64]ids.Revision{}
	t.Cleanup(c.Close)
	c.net = simnet.New(simnet.Options{
		Seed: int64(opt.Seed), Delay: opt.Delay, Jitter: opt.Jitter, LivenessTimeout: node.Default().ElectionTimeout,
	})
	for i := range opt.Nodes {
		c.add(c.newNode(i + 1))
	}
	for _, n := range c.all() {
		if err := n.boot(false); err != nil {
			t.Fatalf("node %d: %v", n.index, err)
		}
	}
	c.AwaitReady(readyWithin)
	return c
}

// newNode makes a node without starting it.
func (c *Cluster) newNode(i int) *Node {
	rng := rand.New(rand.NewPCG(c.opt.Seed, uint64(1000+i)))
	n := &Node{
		c: c, index: i, member: i, fs: vfs.NewCrashableMem(),
		rate:     1 + max(c.opt.Drift, 0)*(2*rng.Float64()-1),
		syncs:    syncs{mean: max(c.opt.Sync, 0), rng: rng},
		promises: &promises{byReplica: map[replicaKey]promise{}},
	}
	if c.opt.Disk != nil {
		n.fs = c.opt.Disk(i)
	}
	if c.opt.volume != nil {
		n.volume = diskmodel.New(*c.opt.volume)
	}
	n.clock = clock.NewVirtual(n.rate, time.Duration(rng.Int64N(int64(time.Hour))))
	if i > c.opt.Nodes {
		return n // it gets its id when it joins
	}
	boot, err := node.NewBootstrap(c.config(n))
	if err != nil {
		c.t.Fatalf("node %d: %v", i, err)
	}
	n.id = boot.Self
	return n
}

// config returns the configuration of a node for its next start.
func (c *Cluster) config(n *Node) *node.Config {
	cfg := node.Default()
	cfg.Name = fmt.Sprintf("n%d", n.member)
	cfg.DataDir, cfg.Replicas = "/"+cfg.Name, max(c.opt.Replicas, 0)
	n.setAddresses(&cfg)
	cfg.JoinWithoutToken = true // nodes also join while auth is enabled, and a token would change the IDs of recorded seeds
	cfg.Introduce = c.door
	if n.member > c.opt.Nodes {
		cfg.Introduce = c.introduce
	}
	cfg.AdvertiseClientURLs = parseURL(fmt.Sprintf("http://10.0.0.%d:2379", n.member))
	for i := range max(c.opt.Splits, 0) {
		cfg.InitialSplits = append(cfg.InitialSplits, []byte(Key((i+1)*Keys/(c.opt.Splits+1))))
	}
	if c.opt.Policy != "" {
		cfg.LeaderPolicy = c.opt.Policy
	}
	if c.opt.Proof != "" {
		cfg.SequencerProof = c.opt.Proof
	}
	cfg.CacheBytes, cfg.MemTableBytes, cfg.Workers = 1<<20, 1<<20, 2
	cfg.Headless = true
	cfg.FS, cfg.Clock = n.faultyDisk(), n.clock
	if n.volume != nil {
		cfg.FS = n.volume.Wrap(cfg.FS)
	}
	cfg.CPUs = func() (used, cpus float64) { return 0, 0 } // those of the test's process say nothing
	trace := n.tracer()
	if !n.isCopy() {
		cfg.RaftTrace, cfg.OnLogWrite = trace, n.logWriteChecker()
	}
	cfg.SyncDelay = func() {
		trace(rafttrace.Event{Point: beforeSync})
		n.syncs.wait()
	}
	cfg.Seed = int64(c.opt.Seed>>1) + int64(n.index)
	cfg.Logger = c.logs.logger(n.index)
	cfg.Transport = n.connect
	if c.opt.Configure != nil {
		c.opt.Configure(n.index, &cfg)
	}
	if n.index == 1 {
		cpu.Simulate(cfg.CPUs) // for the whole process
	}
	return &cfg
}

// withoutRelay is a transport that does not know the relay methods.
type withoutRelay struct{ node.PeerTransport }

func (w withoutRelay) Handle(m transport.Method, h transport.Handler) {
	if m != transport.MethodRelay && m != transport.MethodRelayBulk {
		w.PeerTransport.Handle(m, h)
	}
}

// AllNodes is an Options.NoRelay for tests in which a cut link has to separate its two nodes.
func AllNodes(int) bool { return true }

func peerURL(i int) string { return subnet(0).url(i) }

func parseURL(s string) []url.URL {
	u, err := url.Parse(s)
	if err != nil {
		panic(err) // the strings above are URLs
	}
	return []url.URL{*u}
}

// Node returns a node, counted from 1.
func (c *Cluster) Node(i int) *Node { return c.all()[i-1] }

// all returns all nodes, including those that were removed.
func (c *Cluster) all() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.nodes
}

func (c *Cluster) add(n *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.nodes = append(c.mu.nodes, n)
}

// staying returns the nodes that are not being removed.
func (c *Cluster) staying() []*Node {
	return slices.DeleteFunc(slices.Clone(c.all()), (*Node).leaves)
}

// Size returns the number of nodes, including those that were removed.
func (c *Cluster) Size() int { return len(c.all()) }

// Seed returns the seed of all random choices.
func (c *Cluster) Seed() uint64 { return c.opt.Seed }

// RangeOf returns the range in which key i of the workload lies at the start. Ranges are counted from 0 in
// key order.
func (c *Cluster) RangeOf(i int) int {
	r := 0
	for s := range max(c.opt.Splits, 0) {
		if i >= (s+1)*Keys/(c.opt.Splits+1) {
			r = s + 1
		}
	}
	return r
}

// AwaitReady waits until all running nodes serve clients. It fails the test if that takes longer than within.
func (c *Cluster) AwaitReady(within time.Duration) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	for _, n := range c.all() {
		p := n.process()
		if p == nil || n.leaves() {
			continue
		}
		select {
		case <-p.node.Ready():
		case <-p.dead:
		case <-ctx.Done():
			c.t.Fatalf("node %d is not ready after %v", n.index, within)
		}
	}
}

// Eventually calls f until it returns nil. If that takes longer than within, it fails the test with f's last
// error. It returns the duration.
func (c *Cluster) Eventually(within time.Duration, what string, f func() error) time.Duration {
	c.t.Helper()
	began := time.Now()
	for {
		err := f()
		took := time.Since(began)
		if err == nil {
			return took
		}
		if took > within {
			c.t.Fatalf("%s: not after %v: %v", what, within, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Logf adds a line to the cluster's log, among the lines of its nodes.
func (c *Cluster) Logf(format string, args ...any) { c.logs.logger(0).Sugar().Infof(format, args...) }

// Close ends the cluster and waits. If the test failed, it prints the end of the log. It may be called twice.
func (c *Cluster) Close() { c.ended.Do(c.close) }

func (c *Cluster) close() {
	if c.t.Failed() {
		c.t.Logf("sim: the replicas of the nodes that are up, at the end:\n%s", c.describe())
	}
	c.mu.Lock()
	clients, watchers, copies := c.mu.clients, c.mu.watchers, c.mu.copies
	c.mu.Unlock()
	for _, w := range clients {
		w.halt()
	}
	for _, ws := range watchers {
		ws.stop()
		ws.wg.Wait()
	}
	c.net.HealAll()
	for _, n := range c.all() {
		n.resume()
	}
	for _, n := range slices.Concat(c.all(), copies) {
		n.Kill()
	}
	for _, w := range clients {
		w.Stop()
	}
	c.wg.Wait()
	c.net.Close()
	time.Sleep(linger)
	cpu.Simulate(nil)
	c.logs.finish(c.t)
}

// describe returns the state of every replica's group.
func (c *Cluster) describe() string {
	var b strings.Builder
	for _, n := range c.all() {
		p := n.Process()
		if p == nil {
			continue
		}
		fmt.Fprintf(&b, "  node %d (%v), sequencer %v\n", n.index, n.id, p.Sequencer())
		for _, s := range p.Statuses() {
			r := s.Raft
			fmt.Fprintf(&b, "    range %d: role %d term %d leader %v commit %d applied %d last %d resolved %d asleep %v\n",
				s.Descriptor.ID, r.Role, r.Term, s.Leader, r.Commit, r.Applied, r.Last, s.Resolved, r.Asleep)
		}
	}
	return b.String()
}

// ID returns the node's id.
func (n *Node) ID() ids.NodeID { return n.id }

// Index returns the node's number, counted from 1.
func (n *Node) Index() int { return n.index }
