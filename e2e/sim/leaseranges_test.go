package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// leaseRanges returns the lease ranges in key order, or nil if the directory cannot be read.
func leaseRanges(n *Node) (ds []*ids.Descriptor) {
	_ = n.c.eachRange(n.index, func(d *ids.Descriptor) error {
		if d.Span.Overlaps(ids.LeaseSpan) {
			ds = append(ds, d)
		}
		return nil
	})
	slices.SortFunc(ds, func(a, b *ids.Descriptor) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	return ds
}

// splitLeases does what pontoon range split --lease does.
func splitLeases(n *Node, at int64) error {
	ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 5*time.Second)
	defer cancel()
	resp, err := call(ctx, n, func(ctx context.Context, p *node.Node) (*pontoonpb.RangeChangeResponse, error) {
		return p.Admin().RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Lease: at})
	})
	n.c.Logf("split at lease %x: %v, %v", at, resp.GetLines(), err)
	return err
}

// carry executes one step of rebalancing.
func carry(n *Node, d *ids.Descriptor, s balancer.Step) error {
	ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 3*time.Second)
	defer cancel()
	s.Range, s.Generation = d.ID, d.Generation
	_, err := call(ctx, n, func(ctx context.Context, p *node.Node) ([]*ids.Descriptor, error) { return p.Carry(ctx, s, d) })
	n.c.Logf("%v of %v: %v", s.Kind, d, err)
	return err
}

// manualPlacement pauses the schedulers that would undo the test's own moves.
func manualPlacement(_ int, cfg *node.Config) {
	cfg.Balance.Paused = map[string]bool{
		balancer.Replicas: true, balancer.Hot: true, balancer.Leaders: true, balancer.MergeRanges: true, balancer.SplitRanges: true,
	}
}

// moveToward takes the next step that gives a range replicas on the wanted nodes. It reports whether it has them.
func moveToward(n *Node, d *ids.Descriptor, wanted []ids.NodeID) (there bool) {
	var missing, learner, spare, staying ids.NodeID
	for _, id := range wanted {
		if _, has := d.On(id); !has {
			missing = id
		}
	}
	for _, r := range d.Replicas {
		switch {
		case r.Learner:
			learner = r.Node
		case slices.Contains(wanted, r.Node):
			staying = r.Node
		default:
			spare = r.Node
		}
	}
	switch {
	case learner != 0 && spare != 0:
		if l := n.c.Leader(d.ID); l != 0 && n.c.Node(l).id == spare && staying != 0 { // a leader cannot remove itself
			_ = carry(n, d, balancer.Step{Kind: balancer.TransferLeader, Node: staying})
		}
		_ = carry(n, d, balancer.Step{Kind: balancer.Promote, Node: learner, Remove: spare})
	case learner != 0:
		_ = carry(n, d, balancer.Step{Kind: balancer.RemoveReplica, Remove: learner})
	case missing != 0 && spare != 0:
		_ = carry(n, d, balancer.Step{Kind: balancer.AddLearner, Node: missing})
	default:
		return true
	}
	return false
}

func replicaNodes(d *ids.Descriptor) (nodes []ids.NodeID) {
	for _, r := range d.Replicas {
		nodes = append(nodes, r.Node)
	}
	return nodes
}

func mergeLeases(n *Node, left, right *ids.Descriptor) error {
	return carry(n, left, balancer.Step{Kind: balancer.Merge, Other: right.ID, OtherGeneration: right.Generation})
}

// churnLeaseRanges splits, merges, moves and transfers lease ranges at random until stop is called. stop returns
// the number of splits and merges that succeeded.
func (c *Cluster) churnLeaseRanges() (stop func() (splits, merges int)) {
	ctx, cancel := context.WithCancel(context.Background())
	rng := rand.New(rand.NewPCG(c.Seed(), 36+c.nemeses.Load()<<32))
	var wg sync.WaitGroup
	done := map[string]int{}
	wg.Go(func() {
		for clock.Sleep(ctx, time.Duration(rng.Int64N(int64(400*time.Millisecond)))) {
			n := oneOf(rng, c.staying()...)
			if ds := leaseRanges(n); len(ds) > 0 {
				done[changeLeaseRange(n, ds, rng)]++
			}
		}
	})
	return func() (int, int) { cancel(); wg.Wait(); return done["split"], done["merge"] }
}

// changeLeaseRange takes one random step, and names it if it was a successful split or merge.
func changeLeaseRange(n *Node, ds []*ids.Descriptor, rng *rand.Rand) string {
	i := rng.IntN(len(ds))
	d := ds[i]
	switch kind := rng.IntN(8); {
	case kind < 2 && len(ds) < 5:
		if splitLeases(n, 1+rng.Int64N(math.MaxInt64)) == nil {
			return "split"
		}
	case kind == 2:
		_ = carry(n, d, balancer.Step{Kind: balancer.TransferLeader, Node: oneOf(rng, d.Replicas...).Node})
	case kind == 3:
		moveToward(n, d, append(replicaNodes(d)[1:], oneOf(rng, n.c.staying()...).id))
	case i > 0:
		if moveToward(n, d, replicaNodes(ds[i-1])) && mergeLeases(n, ds[i-1], d) == nil {
			return "merge"
		}
	}
	return ""
}

// grantWithKey grants a lease and attaches a key. An id of 0 is generated.
func (c *Cluster) grantWithKey(id, ttl int64) int64 {
	n, ctx := c.Node(1), context.Background()
	lease, err := n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
	c.must(err)
	c.must(errorOf(n.KV().Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "a/leased/%d/%x", ttl, lease.ID), Lease: lease.ID})))
	return lease.ID
}

// keysWithTTL counts the keys of grantWithKey.
func (c *Cluster) keysWithTTL(ttl int64) int {
	keys, err := countLeased(context.Background(), c.Node(1), fmt.Sprintf("%d/", ttl))
	c.must(err)
	return int(keys)
}

// TestLeaseTimersContinue: a split, a leader transfer or a merge neither shortens nor restarts a TTL.
//
//longtest:quick
func TestLeaseTimersContinue(t *testing.T) { seeds(t, testLeaseTimersContinue) }

func testLeaseTimersContinue(t *testing.T, seed uint64) {
	const ttl, middle = 20, 1 << 62
	c := New(t, Options{Seed: seed, Nodes: 5, Drift: -1, Policy: node.LeadersSpread, Configure: manualPlacement})
	n := c.Node(5)
	transfer := func() error {
		d := leaseRanges(n)[1]
		from := c.Node(c.Leader(d.ID)).id
		to := slices.DeleteFunc(replicaNodes(d), func(id ids.NodeID) bool { return id == from })[0]
		return carry(n, d, balancer.Step{Kind: balancer.TransferLeader, Node: to})
	}
	merge := func() error {
		ds := leaseRanges(n)
		if !moveToward(n, ds[1], replicaNodes(ds[0])) {
			return errors.New("not aligned")
		}
		return mergeLeases(n, ds[0], ds[1])
	}
	for _, change := range []struct {
		name string
		try  func() error
	}{{"split", func() error { return splitLeases(n, middle) }}, {"transfer", transfer}, {"merge", merge}} {
		begun := time.Now()
		for _, id := range []int64{math.MinInt64, -1, middle - 1, middle, math.MaxInt64} {
			c.grantWithKey(id, ttl)
		}
		time.Sleep(ttl / 2 * time.Second)
		c.Eventually(5*time.Second, change.name, change.try)
		time.Sleep(time.Until(begun.Add(ttl*time.Second - 100*time.Millisecond)))
		if left := c.keysWithTTL(ttl); left != 5 {
			t.Fatalf("%s: %d of 5 leases are left just before their deadline", change.name, left)
		}
		time.Sleep(2 * time.Second)
		if left := c.keysWithTTL(ttl); left != 0 {
			t.Fatalf("%s: %d of 5 leases are left 2 s after their deadline", change.name, left)
		}
	}
}

// TestLeasesUnderChurn: while lease ranges change all the time, renewed leases live, abandoned ones expire, and
// the list is exact.
func TestLeasesUnderChurn(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		const each, short, long = 30, 3, 15
		c := New(t, Options{Nodes: 5, Seed: seed, Drift: -1, CheckRaft: true})
		var renewed []int64
		begun := time.Now()
		for i := range int64(each) {
			c.grantWithKey(math.MaxInt64/each*i+1, long)
			renewed = append(renewed, c.grantWithKey(math.MaxInt64/each*i+2, short))
		}
		stream, err := c.Node(4).KeepAlive(t.Context())
		c.must(err)
		stop := c.churnLeaseRanges()
		defer stop()
		for time.Since(begun) < 3*long*time.Second {
			for _, id := range renewed {
				c.must(stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
			}
			for range renewed {
				if resp, err := stream.Recv(); err != nil || resp.TTL != short {
					t.Fatalf("keep-alive: %v, %v", resp, err)
				}
			}
			list, err := c.Node(3).Lease().LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
			c.must(err)
			if left := c.keysWithTTL(long); time.Since(begun) < long*time.Second && (left != each || len(list.Leases) != 2*each) {
				t.Fatalf("after %v, %d keys and %d leases are left", time.Since(begun), left, len(list.Leases))
			}
			time.Sleep(time.Second)
		}
		if kept, abandoned := c.keysWithTTL(short), c.keysWithTTL(long); kept != each || abandoned != 0 {
			t.Errorf("%d renewed and %d abandoned leases are left, of %d each", kept, abandoned, each)
		}
		if splits, merges := stop(); splits == 0 || merges == 0 {
			t.Errorf("%d splits and %d merges", splits, merges)
		}
	})
}

// TestLeaseRangeDown: a lease range without quorum takes only its own leases down, and recovery brings them back.
func TestLeaseRangeDown(t *testing.T) { seeds(t, testLeaseRangeDown) }

func testLeaseRangeDown(t *testing.T, seed uint64) {
	const middle = 1 << 62
	a := backups.New(&storetest.Memory{})
	c := New(t, Options{Seed: seed, Nodes: 7, Splits: -1, Drift: -1, Configure: func(i int, cfg *node.Config) {
		manualPlacement(i, cfg)
		cfg.Archive = a
	}})
	n, ctx := c.Node(1), context.Background()
	c.must(splitLeases(n, middle))
	wanted := []ids.NodeID{c.Node(5).id, c.Node(6).id, c.Node(7).id}
	c.Eventually(time.Minute, "the upper range moves", func() error {
		time.Sleep(200 * time.Millisecond)
		if d := leaseRanges(n)[1]; !moveToward(n, d, wanted) || len(d.Replicas) != len(wanted) {
			return fmt.Errorf("it has the replicas %v", d.Replicas)
		}
		return nil
	})
	c.grantWithKey(middle, 60)
	c.lose(6, 7)
	time.Sleep(noticed)
	for range 10 {
		if id := c.grantWithKey(0, 5); id >= middle {
			t.Errorf("generated %x", id)
		}
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(6 * time.Second)
	if left := c.keysWithTTL(5); left != 0 {
		t.Errorf("%d leases of the healthy range have not expired", left)
	}
	if _, err := n.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: middle}); err == nil {
		t.Error("a range without quorum has responded")
	}
	if list, err := n.Lease().LeaseLeases(ctx, &pb.LeaseLeasesRequest{}); err == nil {
		t.Errorf("got the partial list %v", list.Leases)
	}
	lasting := c.grantWithKey(0, 600)
	c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour})))
	var p *backups.Point
	c.Eventually(2*time.Minute, "an incomplete backup", func() (err error) {
		p, err = a.Incomplete().Point(ctx, ids.UserSpace, 0)
		return err
	})
	if !slices.Contains(p.Leases, backups.Lease{ID: lasting, TTL: 600}) ||
		!slices.Contains(p.Gaps.Lines(), "leases from 4000000000000000") {
		t.Errorf("the backup has the leases %v, and lacks %v", p.Leases, p.Gaps)
	}
	c.must(errorOf(c.tryRecover(ctx, 1)))
	if left := c.keysWithTTL(60); left != 1 {
		t.Error("the recovery has deleted the key of a surviving lease")
	}
	c.run(1, operation{"snapshot", saveSnapshot}, 10*time.Second)
	time.Sleep(70 * time.Second)
	if left := c.keysWithTTL(60); left != 0 {
		t.Error("the lease of the recovered range has not expired")
	}
}

// TestLeaseRangeSplitsByCount: placement splits the leases by their number, and merges once they have expired.
func TestLeaseRangeSplitsByCount(t *testing.T) { seeds(t, testLeaseRangeSplitsByCount) }

func testLeaseRangeSplitsByCount(t *testing.T, seed uint64) {
	c := New(t, Options{Seed: seed, Configure: func(_ int, cfg *node.Config) {
		cfg.Balance.SplitLoad, cfg.Balance.MergeAfter = 50, 5*time.Second
	}})
	n := c.Node(1)
	for range 200 {
		c.must(errorOf(n.Lease().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 120})))
		time.Sleep(40 * time.Millisecond) // too slow for a split by load
	}
	count := func(want int) func() error {
		return func() error {
			if ds := leaseRanges(n); len(ds) != want {
				return fmt.Errorf("the lease ranges are %v", ds)
			}
			return nil
		}
	}
	c.Eventually(75*time.Second, "a split", count(2)) // idle ranges are reported once a minute
	time.Sleep(15 * time.Second)
	c.must(count(2)())
	c.Eventually(3*time.Minute, "a merge", count(1))
}

// TestLeaseRangeSplitsByLoad: a few busy leases are split between them, although they are small.
func TestLeaseRangeSplitsByLoad(t *testing.T) { seeds(t, testLeaseRangeSplitsByLoad) }

func testLeaseRangeSplitsByLoad(t *testing.T, seed uint64) {
	const leases = 20
	c := New(t, Options{Seed: seed, Configure: func(_ int, cfg *node.Config) { cfg.Balance.SplitLoad = 200 }})
	n, rng := c.Node(2), rand.New(rand.NewPCG(seed, 0))
	for id := range int64(leases) {
		c.grantWithKey(id+1, 600)
	}
	c.Eventually(time.Minute, "a split", func() error {
		for range 500 {
			c.must(errorOf(n.Lease().LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 1 + rng.Int64N(leases)})))
		}
		ds := leaseRanges(n)
		if len(ds) < 2 {
			return errors.New("there is one lease range")
		}
		if id, _, ok := ids.ParseLeaseKey(ds[1].Span.Start); !ok || id < 2 || id > leases {
			t.Errorf("the lease ranges are %v", ds)
		}
		return nil
	})
}
