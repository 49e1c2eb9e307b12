package disks

import (
	"cmp"
	"flag"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/sim"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/prometheus/client_golang/prometheus"
)

var (
	keysFlag = flag.Int("disks.keys", 64_000, "cold keys of a measurement; tests that only count reads have a quarter")
	seedFlag = flag.Uint64("disks.seed", 1, "seed of the simulation")
)

// cores is the size of the modelled machines.
const cores = 16

// setup describes a cluster. The zero value of a field means its default. Tests with the same nodes, ranges, keys,
// policy and loadMemTable share the cost of loading the data.
type setup struct {
	nodes  int // default 3; ranges have up to three replicas
	ranges int // with cold keys, default 4; hotKey has another
	keys   int // default: see -disks.keys
	policy node.LeaderPolicy
	speed  diskmodel.Speed // of a measurement; default diskmodel.Cloud
	// loadMemTable is the size of the memtables while the data is loaded, which determines the size of the files. The
	// default is 16 MiB, so that a small store has several levels.
	loadMemTable uint64
	// pageCache is the least size of the page cache, in bytes.
	pageCache int64
	// unsettled starts the test as soon as the nodes are ready, with empty caches.
	unsettled bool
	// configure may change a node's configuration before each start, except while the data is loaded.
	configure func(i int, cfg *node.Config)
}

// counted runs f on a cluster whose disks count reads, but do not delay them.
func counted(t *testing.T, s setup, f func(c *cluster)) {
	s.keys, s.speed = cmp.Or(s.keys, *keysFlag/4), diskmodel.Speed{}
	s.run(t, f)
}

// measured runs f on a cluster whose disks take time.
func measured(t *testing.T, s setup, f func(c *cluster)) {
	if !replay.Enabled {
		t.Skip("disks with delays need the replay runtime: run .ci/run disks")
	}
	s.keys, s.speed = cmp.Or(s.keys, *keysFlag), cmp.Or(s.speed, diskmodel.Cloud())
	s.run(t, f)
}

func (s setup) run(t *testing.T, f func(c *cluster)) {
	s.nodes, s.ranges = cmp.Or(s.nodes, 3), cmp.Or(s.ranges, 4)
	s.loadMemTable = cmp.Or(s.loadMemTable, 16<<20)
	files := vfs.NewMem()
	must(t, errOf(vfs.Clone(s.dataset(t), files, dataRoot, dataRoot)))
	threshold.Set("storage.baseLevelBytes", 1<<20) // in proportion to the memtables
	t.Cleanup(threshold.Reset)
	s.start(t, files, func(c *cluster) {
		if !s.unsettled {
			c.unlimited(func() { // leaders find their places, and filters and index blocks get cached
				time.Sleep(20 * time.Second)
				c.succeed(c.closed(16, 0, max(600, s.keys/200), c.get(c.anyKey)))
			})
		}
		f(c)
	})
}

// cluster is a sim.Cluster on modelled disks. Its files cannot crash: use restart, not Kill or PowerOff.
type cluster struct {
	*sim.Cluster
	setup
	t       *testing.T
	files   vfs.FS // of all nodes
	shunned int    // a node that clients do not use

	mu         sync.Mutex
	disks      map[int]*diskmodel.Disk      // guarded by mu
	registries map[int]*prometheus.Registry // guarded by mu: of each node's latest process
}

// start runs f in a new bubble.
func (s setup) start(t *testing.T, files vfs.FS, f func(c *cluster)) {
	if replay.Enabled {
		cryptotest.SetGlobalRandom(t, *seedFlag) // Raft's election timeouts use crypto/rand
	}
	replay.Begin(*seedFlag, "")
	defer replay.End()
	synctest.Test(t, func(t *testing.T) {
		clock.Align()
		c := &cluster{setup: s, t: t, files: files, disks: map[int]*diskmodel.Disk{}, registries: map[int]*prometheus.Registry{}}
		c.Cluster = sim.New(t, sim.Options{
			Seed: *seedFlag, Nodes: s.nodes, Replicas: min(3, s.nodes), Splits: -1, Drift: -1, Policy: s.policy,
			Delay: 100 * time.Microsecond, Jitter: 50 * time.Microsecond, Configure: c.attach,
		})
		f(c)
	})
}

func (c *cluster) attach(i int, cfg *node.Config) {
	cfg.DataDir = fmt.Sprintf("%s/n%d", dataRoot, i)
	data, placementDir := int64(c.keys*valueBytes*min(3, c.nodes)/c.nodes), cfg.PlacementDir()
	c.mu.Lock()
	if c.disks[i] == nil {
		c.disks[i] = diskmodel.New(diskmodel.Options{
			Speed: c.speed, PageCacheBytes: max(1<<20, data/40, c.pageCache), Attribute: true,
			// A node of real size caches all of its placement engine.
			Resident: func(path string) bool { return strings.HasPrefix(path, placementDir) },
		})
	}
	c.registries[i] = prometheus.NewRegistry()
	cfg.FS, cfg.Registerer = c.disks[i].Wrap(c.files), c.registries[i]
	c.mu.Unlock()

	cfg.OnLogWrite, cfg.RaftTrace = nil, nil
	if c.speed.Sync > 0 {
		cfg.SyncDelay = nil
	}
	cfg.DiskFree = func() (free, total uint64, err error) { return 900 << 30, 1000 << 30, nil }
	cfg.CPUs = func() (used, cpus float64) { return 1, cores }
	memTable := max(1<<20, data/128)
	cfg.MemTableBytes, cfg.CacheBytes = uint64(memTable), 2*memTable+max(3<<19, data/32) // memtables count against the cache
	cfg.Workers, cfg.Compactions, cfg.SnapshotBytesPerSecond = cores, 1+cores/4, cores*8<<20
	if i <= c.nodes {
		for r := 1; r < c.ranges; r++ {
			cfg.InitialSplits = append(cfg.InitialSplits, key(r*c.keys/c.ranges))
		}
		cfg.InitialSplits = append(cfg.InitialSplits, hotKey)
	}
	if c.configure != nil {
		c.configure(i, cfg)
	}
}

func (c *cluster) disk(i int) *diskmodel.Disk {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.disks[i]
}

// unlimited runs f while reads take no time, and the disks have no limits.
func (c *cluster) unlimited(f func()) {
	for i := 1; i <= c.Size(); i++ {
		d := c.disk(i)
		defer d.SetSpeed(d.Speed())
		d.SetSpeed(diskmodel.Speed{Sync: d.Speed().Sync})
	}
	f()
}

// restart stops a node, empties its page cache, and waits until it serves again.
func (c *cluster) restart(i int) {
	must(c.t, c.Node(i).Stop())
	c.disk(i).DropCache()
	c.Restart(i)
	c.AwaitReady(time.Minute)
}

// follower returns a node other than the sequencer's, which has all leaders unless they are spread.
func (c *cluster) follower() int { return c.Sequencer()%c.nodes + 1 }

// usage returns the I/O of all nodes so far.
func (c *cluster) usage() (sum diskmodel.Usage) {
	for i := 1; i <= c.Size(); i++ {
		sum = sum.Plus(c.disk(i).Usage())
	}
	return sum
}

// cost returns the I/O of all nodes while f runs.
func (c *cluster) cost(f func()) diskmodel.Usage {
	before := c.usage()
	f()
	return c.usage().Since(before)
}

// storedBytes returns the size of a node's tables and blob files.
func (c *cluster) storedBytes(i int) (sum int64) {
	var cfg node.Config
	cfg.DataDir = fmt.Sprintf("%s/n%d", dataRoot, i)
	names, err := c.files.List(cfg.EngineDir())
	must(c.t, err)
	for _, name := range names {
		info, err := c.files.Stat(c.files.PathJoin(cfg.EngineDir(), name))
		if err == nil && (strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, ".blob")) {
			sum += info.Size()
		}
	}
	return sum
}

// metric returns the sum over all nodes of the counters and gauges whose names end with suffix.
func (c *cluster) metric(suffix string) (sum float64) {
	found := false
	for i := 1; i <= c.Size(); i++ {
		c.mu.Lock()
		registry := c.registries[i]
		c.mu.Unlock()
		families, err := registry.Gather()
		must(c.t, err)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				if strings.HasSuffix(f.GetName(), suffix) {
					sum, found = sum+m.GetGauge().GetValue()+m.GetCounter().GetValue(), true
				}
			}
		}
	}
	if !found {
		c.t.Errorf("no metric ends with %q", suffix)
	}
	return sum
}

// elections returns how many elections the running processes have won, including leadership transfers.
func (c *cluster) elections() int { return int(c.metric("elections_won_total")) }

func must(t *testing.T, err error) {
	if t.Helper(); err != nil {
		t.Fatal(err)
	}
}

func errOf[T any](_ T, err error) error { return err }

// atMost logs a result, and fails the test if it is above its limit.
func atMost[T cmp.Ordered](t *testing.T, what string, got, limit T) {
	t.Helper()
	report(t, got <= limit, fmt.Sprintf("%s: %v (at most %v)", what, got, limit))
}

// atLeast logs a result, and fails the test if it is below its limit.
func atLeast[T cmp.Ordered](t *testing.T, what string, got, limit T) {
	t.Helper()
	report(t, got >= limit, fmt.Sprintf("%s: %v (at least %v)", what, got, limit))
}

func report(t *testing.T, met bool, result string) {
	if t.Helper(); met {
		t.Log(result)
	} else {
		t.Error("MISSED", result)
	}
}
