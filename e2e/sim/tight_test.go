package sim

// These tests have disks and quotas of some MiB, whose free space follows the nodes' files.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	tightValueBytes = 16 << 10
	keysPerMiB      = 1 << 20 / tightValueBytes
)

// smallDisk is a node's disk and quota.
type smallDisk struct {
	size, quota int64
	foreign     atomic.Int64 // the files of other programs

	// Writes to this disk never fail, so it records when they would have.
	overflowingSince atomic.Pointer[time.Time]
	overflowed       atomic.Bool
}

func diskOfMiB(size int64) *smallDisk { return &smallDisk{size: size << 20} }

// free returns the space that the files in a directory leave.
func (d *smallDisk) free(fs vfs.FS, dir string) int64 {
	free := d.size - d.foreign.Load() - bytesBelow(fs, dir)
	d.noteOverflow(free < 0)
	return max(free, 0)
}

// noteOverflow records files that stay larger than the disk. It overlooks the moment of a compaction, which may write
// about 1 MiB, and so more than the reserve of these disks.
func (d *smallDisk) noteOverflow(overflows bool) {
	switch since := d.overflowingSince.Load(); {
	case !overflows:
		d.overflowingSince.Store(nil)
	case since == nil:
		d.overflowingSince.Store(new(time.Now()))
	case time.Since(*since) >= 50*time.Millisecond:
		d.overflowed.Store(true)
	}
}

func bytesBelow(fs vfs.FS, dir string) (total int64) {
	names, _ := fs.List(dir) // files come and go meanwhile
	for _, name := range names {
		path := fs.PathJoin(dir, name)
		if info, err := fs.Stat(path); err == nil && info.IsDir() {
			total += bytesBelow(fs, path)
		} else if err == nil {
			total += info.Size()
		}
	}
	return total
}

// tightCluster starts with one range.
type tightCluster struct {
	*Cluster
	disks []*smallDisk // of the members, and then of a learner
	// randomBytes is how much of each value is incompressible.
	randomBytes int
	random      *rand.ChaCha8
	keys        int
}

func scaleEngines(t *testing.T) {
	threshold.Set("node.engineBytesMin", tinyEngineBytes)
	threshold.Set("storage.baseLevelBytes", 256<<10)
	threshold.Set("storage.importTableBytes", 64<<10)
	threshold.Set("snapshot.smallBytes", 16<<10)
	threshold.Set("raftlog.lagBytes", 256<<10)
	threshold.Set("raftlog.unbudgetedBytes", 64<<10)
	threshold.Set("balancer.stagingKiBMin", 64)
	t.Cleanup(threshold.Reset)
}

func newTightCluster(t *testing.T, opt Options, disks ...*smallDisk) *tightCluster {
	configure := opt.Configure
	opt.Splits, opt.Replicas = -1, 3
	opt.Configure = func(i int, cfg *node.Config) {
		disk, fs, dir := disks[i-1], cfg.FS, cfg.DataDir
		cfg.DiskFree = func() (free, total uint64, err error) { return uint64(disk.free(fs, dir)), uint64(disk.size), nil }
		cfg.QuotaBytes = disk.quota
		cfg.MemTableBytes = 128 << 10
		cfg.Labels = map[string]string{"node": fmt.Sprint(i)}
		if i > opt.Nodes {
			cfg.Join, cfg.InitialClusterState = nil, node.ClusterExisting
			cfg.InitialCluster = []node.Member{{Name: cfg.Name, PeerURLs: []string{peerURL(i)}}, {Name: "n1", PeerURLs: []string{peerURL(1)}}}
		}
		if configure != nil {
			configure(i, cfg)
		}
	}
	return &tightCluster{Cluster: New(t, opt), disks: disks, randomBytes: tightValueBytes, random: rand.NewChaCha8([32]byte{})}
}

func tightKey(k int) []byte { return fmt.Appendf(nil, "fill/%04d", k) }

// member returns a running member.
func (c *tightCluster) member() *Node {
	return c.all()[slices.IndexFunc(c.all(), (*Node).Up)]
}

func (c *tightCluster) put(k int) (*pb.PutResponse, error) {
	value := make([]byte, tightValueBytes)
	_, _ = c.random.Read(value[:c.randomBytes])
	ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Second)
	defer cancel()
	return c.member().KV().Put(ctx, &pb.PutRequest{Key: tightKey(k), Value: value})
}

// write puts every step-th of the first keys, and compacts the history. It then waits for splits and for garbage collection.
func (c *tightCluster) write(keys, step int) {
	c.keys = max(c.keys, keys)
	var revision int64
	for k := 0; k < keys; k += step {
		c.Eventually(time.Minute, "a put", func() error {
			resp, err := c.put(k)
			revision = resp.GetHeader().GetRevision()
			return err
		})
		time.Sleep(20 * time.Millisecond)
	}
	c.must(errorOf(c.member().KV().Compact(c.t.Context(), &pb.CompactionRequest{Revision: revision})))
	time.Sleep(20 * time.Second)
}

// freeShare returns the share of a node's disk that is free.
func (c *tightCluster) freeShare(i int) float64 {
	disk := c.disks[i-1]
	return float64(disk.free(c.Node(i).disk(), fmt.Sprint("/n", i))) / float64(disk.size)
}

// leaveFree lets another program fill a node's disk, until at most a share of it is free.
func (c *tightCluster) leaveFree(i int, share float64) {
	disk := c.disks[i-1]
	disk.foreign.Add(int64(max(c.freeShare(i)-share, 0) * float64(disk.size)))
	c.Logf("%.1f%% of the disk of %d is free", 100*c.freeShare(i), i)
}

// serves returns nil if keys all over the store can be written. If a disk may be full, it is enough that they can be deleted.
func (c *tightCluster) serves(mayBeFull bool) error {
	for k := 0; k < c.keys; k += keysPerMiB / 4 {
		_, err := c.put(k)
		if mayBeFull && errors.Is(err, rpctypes.ErrGRPCNoSpace) {
			ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Second)
			_, err = c.member().KV().DeleteRange(ctx, &pb.DeleteRangeRequest{Key: tightKey(k)})
			cancel()
		}
		if err != nil {
			return fmt.Errorf("%s: %w", tightKey(k), err)
		}
	}
	return nil
}

func (c *tightCluster) awaitWrites() {
	c.t.Helper()
	c.Eventually(time.Minute, "writes resume", func() error { return c.serves(false) })
}

func (c *tightCluster) status() (*pontoonpb.OverviewResponse, error) {
	return c.member().Process().Admin().Overview(auth.AsNode(c.t.Context()), &pontoonpb.OverviewRequest{})
}

// awaitProblem returns a problem of some kind, once status has one.
func (c *tightCluster) awaitProblem(kind string) (found *pontoonpb.Problem) {
	c.t.Helper()
	c.Eventually(20*time.Second, "status reports "+kind, func() error {
		o, err := c.status()
		for _, p := range o.GetProblems() {
			if p.Kind == kind {
				found = p
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("it has %v", o.GetProblems()))
	})
	return found
}

func (c *tightCluster) addLearner() *Node {
	add := &pb.MemberAddRequest{PeerURLs: []string{peerURL(c.Size() + 1)}, IsLearner: true}
	c.Eventually(time.Minute, "member add", func() error { return errorOf(c.member().Process().Cluster().MemberAdd(c.t.Context(), add)) })
	return c.Node(c.Join())
}

// lagBehind makes node 3 need snapshots of 2 MiB of data, and leaves it down with a share of its disk free.
func (c *tightCluster) lagBehind(free float64) {
	threshold.Set("raftlog.sleepingBytes", 64<<10) // or the log would have all that it has missed
	c.write(2*keysPerMiB, 1)
	c.Kill(3)
	c.write(2*keysPerMiB, 2)
	c.leaveFree(3, free)
}

// oneRange keeps 2 MiB and their history in one range, however small the disks are.
func oneRange(_ int, cfg *node.Config) { cfg.Balance.SplitBytes = 64 << 20 }

// TestLaggingNodeRestoresQuorum: a node that lags returns as another one dies.
func TestLaggingNodeRestoresQuorum(t *testing.T) {
	scaleEngines(t)
	t.Run("at freeMin, with automatic sizes", func(t *testing.T) {
		bubble(t, func(t *testing.T) {
			c := newTightCluster(t, Options{Nodes: 3}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(16))
			c.lagBehind(0.105)
			c.Kill(2)
			c.Restart(3)
			c.awaitWrites()
		})
	})
	t.Run("only within the reserve", func(t *testing.T) {
		bubble(t, func(t *testing.T) {
			c := newTightCluster(t, Options{Nodes: 3, Configure: oneRange}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(50))
			c.lagBehind(0.075)
			c.Restart(3)
			c.awaitProblem(problem.ReplicaNoSpace.Name) // the range has quorum, so the reserve stays
			c.Kill(2)
			c.awaitWrites()
		})
	})
}

// TestSnapshotThatCannotFit: status counts the replica as failed and names a remedy that works. The replica is kept
// while its range lacks quorum.
func TestSnapshotThatCannotFit(t *testing.T) {
	scaleEngines(t)
	bubble(t, func(t *testing.T) {
		c := newTightCluster(t, Options{Nodes: 3, Configure: oneRange}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(16))
		c.lagBehind(0.08) // too little even for a snapshot without history
		c.Restart(3)
		c.awaitCountedAsFailed(3)

		c.Kill(2)
		if p := c.awaitProblem("range-no-majority"); !strings.HasPrefix(p.Remedy, "free disk space") {
			t.Errorf("the remedy for the lost quorum is %q", p.Remedy)
		}
		time.Sleep(90 * time.Second)
		if c.serves(true) == nil {
			t.Fatal("the snapshot has fitted")
		}
		var lacks float64
		var unit string
		remedy := c.awaitProblem(problem.ReplicaNoSpace.Name).Remedy
		if _, err := fmt.Sscanf(remedy, "free at least %f %s on the disk of n3", &lacks, &unit); err != nil {
			t.Fatalf("the remedy is %q: %v", remedy, err)
		}
		unitBytes := map[string]float64{"KiB": 1 << 10, "MiB": 1 << 20}[unit]
		c.disks[2].foreign.Add(-int64(lacks * unitBytes))
		c.awaitWrites()
		c.always(10*time.Second, "the replica stays", func() error { return c.serves(true) })
	})
}

// awaitCountedAsFailed waits until status reports a node without space, and checks that it tolerates no further failure.
func (c *tightCluster) awaitCountedAsFailed(i int) {
	c.awaitProblem(problem.ReplicaNoSpace.Name)
	if o, err := c.status(); err != nil || o.MayFail != 0 {
		c.t.Errorf("status tolerates %d failures: %v", o.GetMayFail(), err)
	}
	c.checkFailedForDrain(i)
}

// checkFailedForDrain checks that the plan lists a failed replica on one node only. That is what node drain goes by.
func (c *tightCluster) checkFailedForDrain(i int) {
	plan, err := c.member().Process().Admin().Plan(auth.AsNode(c.t.Context()), &pontoonpb.PlanQuery{})
	c.must(err)
	for _, n := range plan.GetNodes() {
		id := ids.NodeID(n.GetNode().GetId())
		if failed := len(n.GetFailedRanges()) > 0; failed != (id == c.Node(i).id) {
			c.t.Errorf("node %v has failed replicas of the ranges %v", id, n.GetFailedRanges())
		}
	}
}

// TestLogThatCannotFit: a node does not fill its disk with the log that it has missed. Its replica counts as failed until
// quorum depends on it, and may then use the reserve.
func TestLogThatCannotFit(t *testing.T) {
	scaleEngines(t)
	for name, free := range map[string]float64{"within the reserve": 0.048, "nowhere": 0.02} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newTightCluster(t, Options{Nodes: 3, Configure: oneRange}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(50))
				c.write(2*keysPerMiB, 1)
				c.Kill(3)
				c.write(2*keysPerMiB, 5)
				c.leaveFree(3, free)
				c.Restart(3)
				c.awaitCountedAsFailed(3)

				c.Kill(2)
				if name == "nowhere" {
					time.Sleep(20 * time.Second)
					if c.serves(true) == nil {
						t.Fatal("the log has fitted")
					}
					c.disks[2].foreign.Add(-2 << 20)
				}
				c.Eventually(time.Minute, "the range serves", func() error { return c.serves(true) })
				c.checkNoOverflow()
			})
		})
	}
}

// newLaggingPlacementReplica returns a cluster whose third node has no space to catch up on the placement group.
func newLaggingPlacementReplica(t *testing.T) *tightCluster {
	opt := Options{Nodes: 3, Configure: oneRange, CheckRaft: true}
	c := newTightCluster(t, opt, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(50))
	c.write(1, 1)
	c.Kill(3)
	time.Sleep(5 * time.Second)
	for i := range 200 {
		role := &pb.AuthRoleAddRequest{Name: fmt.Sprintf("%01000d", i)}
		c.must(errorOf(c.member().Process().Auth().RoleAdd(t.Context(), role)))
	}
	c.leaveFree(3, 0.002)
	c.Restart(3)
	if p := c.awaitProblem(problem.ReplicaNoSpace.Name); !slices.Contains(p.Ranges, uint64(ids.PlacementRange)) {
		t.Errorf("status names the ranges %v", p.Ranges)
	}
	return c
}

// placementReplica returns a node's replica of the placement group, or 0 if it has none.
func (c *tightCluster) placementReplica(n *Node) ids.ReplicaID {
	ranges := c.raft.ranges()
	i := slices.IndexFunc(ranges, func(d *ids.Descriptor) bool { return d.ID == ids.PlacementRange })
	replica, _ := ranges[i].On(n.id)
	return replica.Replica
}

// TestPlacementReplicaThatCannotFit: the placement group has its own engine, and its refusals count too. The replica stays.
func TestPlacementReplicaThatCannotFit(t *testing.T) {
	scaleEngines(t)
	bubble(t, func(t *testing.T) {
		c := newLaggingPlacementReplica(t)
		waiting := c.placementReplica(c.Node(3))
		c.checkFailedForDrain(3)
		time.Sleep(90 * time.Second) // a replica of any other range is given up after a minute

		c.disks[2].foreign.Store(0)
		c.awaitRest()
		if now := c.placementReplica(c.Node(3)); now != waiting {
			t.Errorf("replica %d was replaced by %d", waiting, now)
		}
	})
}

// TestPlacementReplicaStopsWithoutSpace: a replica that stops while it waits for space is removed, since it cannot catch up.
func TestPlacementReplicaStopsWithoutSpace(t *testing.T) {
	scaleEngines(t)
	bubble(t, func(t *testing.T) {
		c := newLaggingPlacementReplica(t)
		n := c.Node(3)
		stopped := c.placementReplica(n)
		n.points.stop.Store(&replicaStop{replicaKey{ids.PlacementRange, stopped}, n, n.process()})
		c.Eventually(replacedWithin, "the stopped replica is removed", func() error {
			if c.placementReplica(n) == stopped {
				return errors.New("it is still a member")
			}
			return nil
		})

		c.disks[2].foreign.Store(0)
		c.awaitRest()
	})
}

// TestHistoryYieldsToCatchUp: the current data fits on a returning node, but not the compacted history that is kept while
// a member is down. The ranges that catch up first must give theirs up for the others.
func TestHistoryYieldsToCatchUp(t *testing.T) {
	scaleEngines(t)
	bubble(t, func(t *testing.T) {
		// These memtables need the whole reserve. So snapshots never make the node full, which would also end the hold.
		configure := func(_ int, cfg *node.Config) { cfg.MemTableBytes = 512 << 10 }
		c := newTightCluster(t, Options{Nodes: 3, Configure: configure}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(20))
		c.write(3*keysPerMiB, 1)
		c.Kill(3)
		c.write(c.keys, 1)
		c.write(c.keys, 1)
		c.leaveFree(3, 0.15)
		c.Kill(2)
		c.Restart(3)
		time.Sleep(90 * time.Second) // without puts, which would make the node full
		c.must(c.serves(true))
		c.checkNoOverflow()
	})
}

// TestSnapshotReplacesLog: the log that a node has missed does not fit on its disk, but a snapshot does.
func TestSnapshotReplacesLog(t *testing.T) {
	scaleEngines(t)
	threshold.Set("raftlog.lagBytes", 4<<20) // or the leader would give up the log by itself
	bubble(t, func(t *testing.T) {
		c := newTightCluster(t, Options{Nodes: 3, Configure: oneRange}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(16))
		c.write(8, 1)
		c.Kill(3)
		c.write(32, 1)
		c.write(32, 1) // it lengthens the log, but not the data
		c.leaveFree(3, 0.105)
		c.Kill(2)
		c.Restart(3)
		c.awaitWrites()
		c.checkNoOverflow()
	})
}

// TestRangesFitNodeThatIsDown: a placement leader that has never heard from the small node keeps the ranges small for it.
func TestRangesFitNodeThatIsDown(t *testing.T) {
	scaleEngines(t)
	bubble(t, func(t *testing.T) {
		c := newTightCluster(t, Options{Nodes: 3}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(16))
		time.Sleep(10 * time.Second)
		for i := 1; i <= 3; i++ {
			c.Kill(i)
		}
		c.Restart(1)
		c.Restart(2)
		c.write(2*keysPerMiB, 1)
		if ranges, _ := c.userRanges(); ranges < 3 {
			t.Errorf("2 MiB are in %d ranges, but the node can receive only 819 KiB", ranges)
		}
	})
}

// TestLearnerWithQuota: a learner's quota is less than the data before compression.
func TestLearnerWithQuota(t *testing.T) {
	scaleEngines(t)
	for name, compressible := range map[string]bool{"it fits as stored": true, "it does not fit": false} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				small := &smallDisk{size: 1000 << 20, quota: 3 << 20}
				c := newTightCluster(t, Options{Nodes: 3}, diskOfMiB(1000), diskOfMiB(1000), diskOfMiB(1000), small)
				if compressible {
					c.randomBytes = tightValueBytes / 5
				}
				c.write(4*keysPerMiB, 1)
				learner := c.addLearner()
				if !compressible {
					time.Sleep(30 * time.Second)
					c.awaitProblem("learner-no-space")
					c.Kill(learner.index)
					small.quota = 8 << 20
					c.Restart(learner.index)
				}
				c.Eventually(time.Minute, "member promote", func() error {
					return errorOf(c.member().Process().Cluster().MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: uint64(learner.id)}))
				})
			})
		})
	}
}

// TestTightDisks fills unequal disks and quotas, with a learner, a rule and outages. While no node has passed freeMin, a
// majority must serve by itself. Beyond it, status must say whether a failure is tolerated, or else name the remedy.
//
//longtest:search -sim.seeds=5
func TestTightDisks(t *testing.T) {
	scaleEngines(t)
	seeds(t, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		members := oneOf(rng, 3, 3, 4, 5)
		var disks []*smallDisk
		for range members + 1 {
			disk := diskOfMiB(oneOf[int64](rng, 16, 20, 32, 1000))
			disk.quota = oneOf[int64](rng, 0, 0, 8<<20, 12<<20)
			disks = append(disks, disk)
		}
		c := newTightCluster(t, Options{Nodes: members, Seed: seed}, disks...)
		c.randomBytes = oneOf(rng, tightValueBytes, tightValueBytes, tightValueBytes/2)
		if rng.IntN(2) == 0 {
			r := rule.Rule{Prefix: "fill/01", Replicas: 3}
			if members > 3 {
				r.Forbid = []string{fmt.Sprint("node=", 1+rng.IntN(members))}
			}
			c.must(c.member().Process().PutSetting(t.Context(), r.Setting(), r.Value()))
		}
		keys := keysPerMiB * (2 + rng.IntN(2))
		c.write(keys, 1)
		if rng.IntN(2) == 0 {
			c.addLearner()
		}
		for range 3 {
			c.awaitRest()
			order := rng.Perm(members)
			c.outage(rng, 1+order[0], 1+order[1])
			c.checkNoOverflow()
		}
	})
}

func (c *tightCluster) checkNoOverflow() {
	for i, disk := range c.disks {
		if disk.overflowed.Load() {
			c.t.Fatalf("node %d has run out of disk space", i+1)
		}
	}
}

// awaitRest waits until status tolerates a failure, and no replica is being added to a member.
func (c *tightCluster) awaitRest() {
	c.Eventually(repairedWithin, "the cluster is at rest", func() error {
		o, err := c.status()
		if err != nil || o.MayFail == 0 || len(o.Problems) > 0 {
			return errors.Join(err, fmt.Errorf("status tolerates %d failures, and has %v", o.GetMayFail(), o.GetProblems()))
		}
		return c.eachRange(c.member().index, func(d *ids.Descriptor) error {
			if d.ID != ids.PlacementRange && d.Voters() != 3 {
				return fmt.Errorf("%v has the replicas %v", d, d.Replicas)
			}
			return nil
		})
	})
}

// outage lets one member fall behind while its disk fills, and fails another one as the first returns, or soon after.
func (c *tightCluster) outage(rng *rand.Rand, lagging, failing int) {
	c.Kill(lagging)
	c.write(c.keys, 2)
	free := oneOf(rng, 0.105, 0.105, 0.13, 0.06, 0.02)
	pastFreeMin := free < 0.1
	if free < 0.05 { // the other program has taken the engine's reserve
		defer c.disks[lagging-1].overflowed.Store(false)
	}
	c.leaveFree(lagging, free)
	c.Restart(lagging)
	defer c.Heal()
	defer c.disks[lagging-1].foreign.Store(0)

	mustServe := !pastFreeMin
	if rng.IntN(2) == 0 {
		time.Sleep(8 * time.Second)
		o, err := c.status()
		c.must(err)
		if c.Logf("status tolerates %d failures", o.MayFail); o.MayFail == 0 {
			return
		}
		mustServe = true
	}
	c.Kill(failing)
	c.Eventually(time.Minute, "the ranges serve, or status names the disk", func() error {
		err := c.serves(pastFreeMin)
		if err == nil || mustServe {
			return err
		}
		o, _ := c.status()
		if !slices.ContainsFunc(o.GetProblems(), func(p *pontoonpb.Problem) bool { return p.Kind == problem.ReplicaNoSpace.Name }) {
			return fmt.Errorf("%w; status has %v", err, o.GetProblems())
		}
		return nil
	})
	c.disks[lagging-1].foreign.Store(0)
	c.awaitWrites()
}
