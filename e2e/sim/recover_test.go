package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

func atThreeReplicas(_ int, cfg *node.Config) { cfg.Replicas = 3 }
func atFiveReplicas(_ int, cfg *node.Config)  { cfg.Replicas = 5 }

// noticed is longer than the cluster takes to fail over, and to see that a node is unreachable.
const noticed = 8 * time.Second

// holders returns the nodes with replicas of the range of a key. The empty key stands for the system range.
func (c *Cluster) holders(through int, key string) (nodes []int) {
	c.t.Helper()
	at := ids.SystemSpan.Start
	if key != "" {
		at = ids.UserKey([]byte(key))
	}
	c.must(c.eachRange(through, func(d *ids.Descriptor) error {
		for _, n := range c.all() {
			if _, ok := d.On(n.id); ok && d.Span.Contains(at) {
				nodes = append(nodes, n.index)
			}
		}
		return nil
	}))
	return nodes
}

// lose powers nodes off permanently.
func (c *Cluster) lose(nodes ...int) {
	for _, i := range nodes {
		n := c.Node(i)
		n.mu.Lock()
		n.mayEnd = true
		n.mu.Unlock()
		c.PowerOff(i)
	}
}

// tryRecover does what pontoon range recover does.
func (c *Cluster) tryRecover(ctx context.Context, through int) (*pontoonpb.RecoveryReport, error) {
	return c.recoverWith(ctx, through, &pontoonpb.RecoveryRequest{})
}

func (c *Cluster) recoverWith(
	ctx context.Context, through int, req *pontoonpb.RecoveryRequest,
) (*pontoonpb.RecoveryReport, error) {
	return call(ctx, c.Node(through), func(ctx context.Context, n *node.Node) (*pontoonpb.RecoveryReport, error) {
		plan, err := n.Recovery().RecoveryPlan(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, lost := range plan.Lost {
			req.Lost = append(req.Lost, lost.Id)
		}
		return n.Recovery().RangeRecover(ctx, req)
	})
}

func (c *Cluster) mustRecover(through int) *pontoonpb.RecoveryReport {
	c.t.Helper()
	report, err := c.tryRecover(context.Background(), through)
	c.must(err)
	c.Logf("recovered: %v", report)
	return report
}

// mustRecoverPartial is mustRecover with --allow-partial-txns.
func (c *Cluster) mustRecoverPartial(through int) *pontoonpb.RecoveryReport {
	c.t.Helper()
	report, err := c.recoverWith(context.Background(), through, &pontoonpb.RecoveryRequest{AllowPartialTxns: true})
	c.must(err)
	c.Logf("recovered: %v", report)
	return report
}

// recoveryEvents returns what pontoon cluster events lists about recoveries, the oldest first.
func (c *Cluster) recoveryEvents(through int) []*pontoonpb.Event {
	c.t.Helper()
	o, err := c.Node(through).Process().Admin().Overview(auth.AsNode(context.Background()), &pontoonpb.OverviewRequest{})
	c.must(err)
	slices.Reverse(o.Events)
	return slices.DeleteFunc(o.Events, func(e *pontoonpb.Event) bool { return e.Kind != "recovery" })
}

// awaitAllServe waits until every key of the workload can be written, and all can be listed, on every node.
func (c *Cluster) awaitAllServe(within time.Duration) {
	c.t.Helper()
	c.Eventually(within, "all ranges serve", func() error {
		for k, n := range c.staying() {
			for i := k; i < Keys; i += len(c.staying()) {
				if _, err := put(c, n.index, Key(i)+"/probe", "x"); err != nil {
					return fmt.Errorf("%s on node %d: %w", Key(i), n.index, err)
				}
			}
			if _, err := c.listAll(n.index); err != nil {
				return err
			}
		}
		return nil
	})
}

// listAll returns the revisions of all keys of the workload.
func (c *Cluster) listAll(through int) (map[string]int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	resp, err := c.Node(through).KV().Range(ctx, &pb.RangeRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd)})
	revisions := map[string]int64{}
	for _, kv := range resp.GetKvs() {
		revisions[string(kv.Key)] = kv.ModRevision
	}
	return revisions, err
}

func recoveredRange(report *pontoonpb.RecoveryReport, key string) *pontoonpb.RecoveredRange {
	for _, r := range report.Ranges {
		if wire.DescriptorFromProto(r.Range).Span.Contains(ids.UserKey([]byte(key))) {
			return r
		}
	}
	return nil
}

func (w *single) awaitCompacted(c *Cluster) {
	c.t.Helper()
	c.Eventually(10*time.Second, "the watcher is told to list again", func() error {
		if _, _, canceled := w.seen(); canceled.GetCompactRevision() == 0 {
			return fmt.Errorf("canceled: %v", canceled)
		}
		return nil
	})
}

// recordedWrite is a put or a transaction of keys that nothing else writes.
type recordedWrite struct {
	keys     []string
	began    time.Time
	revision int64
	err      error
}

// writeRecorded writes through nodes until stop is called, which returns the history.
func (c *Cluster) writeRecorded(through []int) (stop func() []recordedWrite) {
	var (
		mu      sync.Mutex
		all     []recordedWrite
		wg      sync.WaitGroup
		stopped atomic.Bool
	)
	rng := rand.New(rand.NewPCG(c.Seed(), 7))
	wg.Go(func() {
		for n := 0; !stopped.Load(); n++ {
			w, at, req := recordedWrite{began: time.Now()}, through[rng.IntN(len(through))], &pb.TxnRequest{}
			for k := range 1 + rng.IntN(4)/3 {
				key := fmt.Sprintf("%s/%d.%d", Key(rng.IntN(Keys)), n, k)
				w.keys = append(w.keys, key)
				req.Success = append(req.Success,
					&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
			}
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
				defer cancel()
				resp, err := c.Node(at).KV().Txn(ctx, req)
				w.revision, w.err = resp.GetHeader().GetRevision(), err
				mu.Lock()
				defer mu.Unlock()
				all = append(all, w)
			})
			time.Sleep(15 * time.Millisecond)
		}
	})
	stop = func() []recordedWrite { stopped.Store(true); wg.Wait(); return all }
	c.t.Cleanup(func() { stop() })
	return stop
}

// readRecorded reads every third key through nodes until stop is called, which returns an error of each key that
// failed.
func (c *Cluster) readRecorded(through []int) (stop func() map[string]error) {
	var (
		mu      sync.Mutex
		wg      sync.WaitGroup
		stopped atomic.Bool
	)
	failed := map[string]error{}
	for i := 0; i < Keys; i += 3 {
		wg.Go(func() {
			for n := i; !stopped.Load(); n++ {
				if _, err := get(c, through[n%len(through)], Key(i)); err != nil {
					mu.Lock()
					failed[Key(i)] = err
					mu.Unlock()
				}
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	stop = func() map[string]error { stopped.Store(true); wg.Wait(); return failed }
	c.t.Cleanup(func() { stop() })
	return stop
}

// TestRecoverUnderLoad destroys two of seven nodes. The survivor of one range lags, so writes are lost.
func TestRecoverUnderLoad(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Nodes: 7, Splits: 6, Seed: seed, Configure: atThreeReplicas})
		rng := rand.New(rand.NewPCG(seed, 8))
		key := Key(rng.IntN(Keys))
		nodes := c.holders(1, key)
		rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		lost, survivor := nodes[:2], nodes[2]
		up := slices.DeleteFunc([]int{1, 2, 3, 4, 5, 6, 7}, func(i int) bool { return slices.Contains(lost, i) })
		watchers := map[string]*single{}
		for i := 0; i < Keys; i += 3 {
			watchers[Key(i)] = watchOne(c, up[i%len(up)], history.Span{Key: Key(i), End: Key(i) + "0"}, 0)
		}
		stop := c.writeRecorded(up)
		time.Sleep(time.Second)
		for _, i := range lost {
			c.Cut(i, survivor)
		}
		time.Sleep(time.Duration(rng.IntN(800)) * time.Millisecond)
		c.lose(lost...)
		c.HealNetwork()
		time.Sleep(noticed)

		began, stopReads := time.Now(), c.readRecorded(up)
		report := c.mustRecoverPartial(up[rng.IntN(len(up))])
		c.awaitAllServe(time.Minute - time.Since(began))
		t.Logf("%d ranges served %v after the command", len(report.Ranges), time.Since(began))
		time.Sleep(3 * time.Second)
		writes := stop()
		if recoveredRange(report, key) == nil || len(report.Lost) != 2 || report.LostHaveQuorum {
			t.Fatalf("nodes %v had the range of %s: %v", lost, key, report)
		}
		c.compareWithReport(writes, report, began, up[0])
		for key, err := range stopReads() {
			if recoveredRange(report, key) == nil {
				t.Errorf("a read of %s in a healthy range: %v", key, err)
			}
		}
		for key, w := range watchers {
			if recoveredRange(report, key) != nil {
				w.awaitCompacted(c)
			} else if _, _, canceled := w.seen(); canceled != nil {
				t.Errorf("the watcher of %s in a healthy range: %v", key, canceled)
			}
		}
		for _, i := range lost {
			if err := c.Node(i).RestartToFail(noticed); !errors.Is(err, node.ErrRemoved) {
				t.Errorf("lost node %d came back: %v", i, err)
			}
			c.Kill(i)
		}
		c.Eventually(2*time.Minute, "repaired", func() error { return c.Settled(up[0], 3) })
		c.awaitAllServe(10 * time.Second)
	})
}

// compareWithReport checks that only writes are lost that the report allows for, that no revision repeats, and
// that no request to healthy ranges failed from the start of the recovery on.
func (c *Cluster) compareWithReport(writes []recordedWrite, report *pontoonpb.RecoveryReport, began time.Time, at int) {
	have, err := c.listAll(at)
	c.must(err)
	used, missing := map[int64]bool{}, 0
	for _, w := range writes {
		healthy := !slices.ContainsFunc(w.keys, func(key string) bool { return recoveredRange(report, key) != nil })
		if w.err != nil {
			if healthy && w.began.After(began.Add(-time.Second)) {
				c.t.Errorf("%v in healthy ranges, %v after the command: %v", w.keys, w.began.Sub(began), w.err)
			}
			continue
		}
		if used[w.revision] {
			c.t.Errorf("revision %d repeats", w.revision)
		}
		used[w.revision] = true
		for _, key := range w.keys {
			if have[key] == w.revision {
				continue
			}
			missing++
			// A transaction with a key in a recovered range may have lost its outcome there.
			allowed := slices.ContainsFunc(w.keys, func(key string) bool {
				r := recoveredRange(report, key)
				return r != nil && w.revision > r.CompleteThrough
			})
			if !allowed || have[key] != 0 || w.revision > report.Compacted {
				c.t.Errorf("%s of %v at revision %d is at %d: %v", key, w.keys, w.revision, have[key], report)
			}
		}
	}
	c.t.Logf("%d writes, %d acknowledged keys lost", len(writes), missing)
}

// TestRecoverWhileReshaping loses two nodes in the middle of splits, merges and moves of replicas.
func TestRecoverWhileReshaping(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Nodes: 5, Splits: 3, Seed: seed, Configure: atThreeReplicas})
		rng := rand.New(rand.NewPCG(seed, 10))
		nodes := rng.Perm(5)
		for i := range nodes {
			nodes[i]++
		}
		lost, up := nodes[:2], nodes[2:]
		stop := c.writeRecorded(up)
		var reshaping sync.WaitGroup
		var over atomic.Bool
		for k, at := range up {
			reshaping.Go(func() {
				rng := rand.New(rand.NewPCG(seed, uint64(at)))
				for ; !over.Load(); time.Sleep(5 * time.Millisecond) {
					switch key := Key(rng.IntN(Keys)); k {
					case 0:
						_ = c.Split(at, key)
					case 1:
						_ = c.Merge(at, key)
					default:
						c.Move(at, key, rng.Uint64())
					}
				}
			})
		}
		time.Sleep(time.Duration(200+rng.IntN(500)) * time.Millisecond)
		for _, i := range lost {
			c.Cut(i, up[0])
		}
		time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
		c.lose(lost...)
		over.Store(true)
		c.HealNetwork()
		time.Sleep(noticed)
		writes := stop()
		reshaping.Wait()
		report := c.mustRecoverPartial(up[1])
		c.awaitAllServe(time.Minute)
		c.compareWithReport(writes, report, time.Now(), up[0])
		if len(report.Ranges) > 0 { // otherwise the lost nodes are not removed
			c.Eventually(2*time.Minute, "repaired", func() error { return c.Settled(up[0], 3) })
			c.awaitAllServe(noticed)
		}
	})
}

// TestBlockedWatchNeedsLeader: a stream that requires a leader fails if one of its ranges has no quorum. Status
// reports the watchers of other streams as stalled.
func TestBlockedWatchNeedsLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, key, survivor, lost := loneLeader(t, 1)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		requiring := metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader))
		watch := func(ctx context.Context, key, end string) *atomic.Value {
			stream, err := open(ctx, c.Node(survivor), func(n *node.Node, s *serverSide[pb.WatchRequest, pb.WatchResponse]) error {
				return n.Watch().Watch(s)
			})
			c.must(err)
			create := &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}
			c.must(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
			ended := &atomic.Value{}
			c.wg.Go(func() {
				for err == nil {
					_, err = stream.Recv()
				}
				ended.Store(err)
			})
			return ended
		}
		wide, narrow := watch(requiring, keysStart, keysEnd), watch(requiring, key, "")
		healthy, patient := watch(requiring, Key(0), ""), watch(ctx, keysStart, keysEnd)
		time.Sleep(time.Second)
		c.lose(lost...)
		if _, err := put(c, survivor, key, "x"); err == nil { // it wakes the leader, which then steps down
			t.Fatal("committed without a quorum")
		}
		for range 15 {
			mustPut(t, c, survivor, Key(0), "x")
			time.Sleep(time.Second)
		}
		for _, ended := range []*atomic.Value{wide, narrow} {
			if err, _ := ended.Load().(error); !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
				t.Errorf("a blocked watch: %v", err)
			}
		}
		if healthy.Load() != nil || patient.Load() != nil {
			t.Errorf("of a healthy range: %v; without require-leader: %v", healthy.Load(), patient.Load())
		}
		stalled := func() uint32 {
			o, err := c.Node(survivor).Process().Admin().Overview(auth.AsNode(ctx), &pontoonpb.OverviewRequest{})
			c.must(err)
			if !slices.ContainsFunc(o.Problems, func(p *pontoonpb.Problem) bool { return p.Kind == "watch-stalled" }) {
				return 0
			}
			return o.Rates.StalledWatchers
		}
		if n := stalled(); n != 1 {
			t.Errorf("status reports %d stalled watchers, want the one without require-leader", n)
		}
	})
}

// TestRecoverStaleSurvivor recovers the placement group and all ranges from a node that has missed elections, a
// split, and more revisions than its ceiling allows for.
func TestRecoverStaleSurvivor(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Splits: 1})
		kept := mustPut(t, c, 1, Key(0), "kept")
		time.Sleep(time.Second)
		c.Isolate(1)
		time.Sleep(noticed)
		c.must(c.Split(2, Key(5)))
		var seen int64
		for range 3 { // each new sequencer skips a block of revisions
			c.Kill(2)
			c.Kill(3)
			c.Restart(2)
			c.Restart(3)
			time.Sleep(noticed)
			seen = mustPut(t, c, 2, Key(0), "lost")
		}
		c.lose(2, 3)
		c.HealNetwork()
		time.Sleep(noticed)
		report := c.mustRecover(1)
		if r := recoveredRange(report, Key(0)); len(report.Ranges) != 4 || r.CompleteThrough < kept || r.CompleteThrough >= seen {
			t.Errorf("kept %d, lost %d: %v", kept, seen, report)
		}
		if !report.LostHaveQuorum {
			t.Error("the report does not say that the lost nodes could serve by themselves")
		}
		if v, err := get(c, 1, Key(0)); v != "kept" {
			t.Errorf("%q, %v", v, err)
		}
		if rev := mustPut(t, c, 1, Key(0), "new"); rev <= seen {
			t.Errorf("revision %d follows %d", rev, seen)
		}
		watchOne(c, 1, history.Span{Key: keysStart, End: keysEnd}, seen+1).awaitCompacted(c)
		c.awaitAllServe(10 * time.Second)
		c.must(c.Split(1, Key(7)))
		c.run(1, operation{"snapshot", saveSnapshot}, 10*time.Second)

		c.PowerOff(1) // the fence and the rebuilt ranges are durable
		c.Restart(1)
		c.awaitAllServe(noticed)
		if err := c.Node(2).RestartToFail(noticed); !errors.Is(err, node.ErrRemoved) {
			t.Errorf("a lost node came back: %v", err)
		}
	})
}

// TestRecoverPicksNewest: of two survivors, the one with the newer log is used, and the other is replaced.
//
//longtest:quick
func TestRecoverPicksNewest(t *testing.T) {
	for _, stale := range []int{1, 2} {
		bubble(t, func(t *testing.T) {
			c := New(t, Options{Nodes: 5, Splits: -1, Configure: atFiveReplicas})
			c.Eventually(time.Minute, "five replicas", func() error { return c.Settled(1, 5) })
			c.Isolate(stale)
			time.Sleep(noticed)
			mustPut(t, c, 3, Key(0), "newest")
			time.Sleep(time.Second)
			c.lose(3, 4, 5)
			c.HealNetwork()
			time.Sleep(noticed)
			c.mustRecover(stale)
			c.awaitAllServe(noticed)
			for i := 1; i <= 2; i++ {
				if v, err := get(c, i, Key(0)); v != "newest" {
					t.Errorf("node %d: %q, %v", i, v, err)
				}
			}
		})
	}
}

// TestRecoverFromLearner: a standby learner is all that is left, and becomes a voting member.
func TestRecoverFromLearner(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Configure: func(i int, cfg *node.Config) {
			if i == 4 {
				cfg.Join, cfg.InitialClusterState = nil, node.ClusterExisting
				cfg.InitialCluster = []node.Member{{Name: "n4", PeerURLs: []string{peerURL(4)}}, {Name: "n1", PeerURLs: []string{peerURL(1)}}}
			}
		}})
		ctx := context.Background()
		c.must(errorOf(c.Node(1).Process().Cluster().MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{peerURL(4)}, IsLearner: true})))
		learner := c.Join()
		time.Sleep(30 * time.Second)
		mustPut(t, c, 1, Key(0), "kept")
		time.Sleep(time.Second)
		c.lose(1, 2, 3)
		time.Sleep(noticed)
		c.mustRecover(learner)
		c.awaitAllServe(noticed)
		if v, err := get(c, learner, Key(0)); v != "kept" {
			t.Errorf("%q, %v", v, err)
		}
		c.Eventually(noticed, "promoted", func() error {
			list, err := c.Node(learner).Process().Cluster().MemberList(ctx, &pb.MemberListRequest{})
			if err == nil && (len(list.Members) != 1 || list.Members[0].IsLearner) {
				err = fmt.Errorf("members: %v", list.Members)
			}
			return err
		})
	})
}

// loneLeader returns a cluster in which losing two nodes takes the quorum of one key's range, but not that of the
// placement group or the system range. The survivor leads the range.
func loneLeader(t *testing.T, seed uint64) (c *Cluster, key string, survivor int, lost []int) {
	c = New(t, Options{Nodes: 7, Splits: 6, Seed: seed, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
		atThreeReplicas(i, cfg)
		cfg.Balance.Paused = map[string]bool{"leaders": true, "replicas": true}
	}})
	mustPut(t, c, 1, "warm", "up")
	spared := append(c.holders(1, ""), c.Sequencer())
	for i := range Keys {
		nodes := c.holders(1, Key(i))
		if !slices.ContainsFunc(nodes, func(n int) bool { return slices.Contains(spared, n) }) {
			c.Transfer(RangeID(c.RangeOf(i)), nodes[0])
			mustPut(t, c, nodes[0], Key(i), "committed")
			return c, Key(i), nodes[0], nodes[1:]
		}
	}
	t.Fatalf("every range has a replica on one of %v", spared)
	return
}

// TestRecoverLogTail: the survivor's uncommitted entries take effect, whatever they are.
func TestRecoverLogTail(t *testing.T) {
	for _, tail := range []string{"put", "split", "replicas"} {
		t.Run(tail, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c, key, survivor, lost := loneLeader(t, 1)
				for _, i := range lost {
					c.Cut(survivor, i)
				}
				ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
				defer cancel()
				p, value, ranges := c.Node(survivor).Process(), "committed", 0
				var err error
				switch tail {
				case "put":
					value = "in the tail"
					_, err = p.KV().Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
				case "split":
					ranges = 1
					_, err = p.Split(ctx, []byte(key+"/"))
				case "replicas":
					err = removeReplica(ctx, c, survivor, key, lost[0])
				}
				if err == nil {
					t.Fatal("committed without a quorum")
				}
				c.lose(lost...)
				time.Sleep(noticed)
				req := &pontoonpb.RecoveryRequest{AllowPartialTxns: tail == "split"} // a split raises the mark to the last write
				plan, err := p.Recovery().RecoveryPlan(context.Background(), req)
				c.must(err)
				report, err := c.recoverWith(context.Background(), survivor, req)
				c.must(err)
				if len(report.Ranges) != len(plan.Ranges)+ranges {
					t.Errorf("planned %v, recovered %v", plan, report)
				}
				c.awaitAllServe(noticed)
				if v, err := get(c, survivor, key); v != value {
					t.Errorf("%q, %v", v, err)
				}
				c.Eventually(2*time.Minute, "repaired", func() error { return c.Settled(survivor, 3) })
			})
		})
	}
}

// TestRecoverLostRevocation: a key does not outlive its lease because its deletion was lost.
func TestRecoverLostRevocation(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, key, survivor, lost := loneLeader(t, 1)
		client, ctx := c.Client(c.holders(1, "")[0], nil), context.Background()
		defer client.Close()
		var leases []clientv3.LeaseID
		for _, suffix := range []string{"/revoked", "/alive"} {
			lease, err := client.Grant(ctx, 600)
			c.must(err)
			c.must(errorOf(client.Put(ctx, key+suffix, "x", clientv3.WithLease(lease.ID))))
			leases = append(leases, lease.ID)
		}
		time.Sleep(time.Second)
		c.Isolate(survivor)
		time.Sleep(noticed)
		c.must(errorOf(client.Revoke(ctx, leases[0])))
		c.lose(lost...)
		c.HealNetwork()
		time.Sleep(noticed)
		report := c.mustRecover(survivor)
		have, err := c.listAll(survivor)
		c.must(err)
		if have[key+"/revoked"] != 0 || have[key+"/alive"] == 0 || report.OrphanedKeys != 1 || recoveredRange(report, key).Leases != 2 {
			t.Errorf("keys %v after %v", have, report)
		}
	})
}

// TestRecoverFence: a lost node is rejected even by a node that has no catalog to check it against.
func TestRecoverFence(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, _, survivor, lost := loneLeader(t, 1)
		withCatalog := map[ids.NodeID]bool{}
		c.must(c.eachRange(survivor, func(d *ids.Descriptor) error {
			for _, r := range d.Replicas {
				withCatalog[r.Node] = withCatalog[r.Node] || d.ID == ids.PlacementRange
			}
			return nil
		}))
		c.lose(lost...)
		time.Sleep(noticed)
		i := slices.IndexFunc(c.staying(), func(n *Node) bool { return !withCatalog[n.id] })
		if i < 0 {
			t.Fatal("every survivor has a replica of the placement group")
		}
		pair := []int{lost[0], c.staying()[i].index}
		c.mustRecover(survivor)
		c.Partition(pair, slices.DeleteFunc([]int{1, 2, 3, 4, 5, 6, 7}, func(i int) bool { return slices.Contains(pair, i) }))
		if err := c.Node(lost[0]).RestartToFail(noticed); !errors.Is(err, node.ErrRemoved) {
			t.Errorf("a lost node came back: %v", err)
		}
	})
}

// TestRecoverInterrupted runs two recoveries at once, and cuts the power of a node at a random point. Running
// the command again completes the recovery.
func TestRecoverInterrupted(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Nodes: 5, Seed: seed, Configure: atFiveReplicas})
		c.Eventually(time.Minute, "five replicas", func() error { return c.Settled(1, 5) })
		rng := rand.New(rand.NewPCG(seed, 9))
		for i := range Keys {
			mustPut(t, c, 1, Key(i), "kept")
		}
		time.Sleep(time.Second)
		c.lose(3, 4, 5)
		time.Sleep(noticed)
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		for i := 1; i <= 2; i++ {
			wg.Go(func() { _, _ = c.tryRecover(ctx, i) })
			time.Sleep(time.Duration(rng.IntN(10_000)) * time.Microsecond)
		}
		time.Sleep(time.Duration(rng.IntN(1<<rng.IntN(10))) * time.Millisecond)
		victim := 1 + rng.IntN(2)
		c.PowerOff(victim)
		cancel()
		wg.Wait()
		c.Restart(victim)
		time.Sleep(noticed)
		c.mustRecover(3 - victim)
		c.awaitAllServe(noticed)
		for i := range Keys {
			if v, err := get(c, 1+i%2, Key(i)); v != "kept" {
				t.Errorf("%s: %q, %v", Key(i), v, err)
			}
		}
		if again := c.mustRecover(1); len(again.Ranges) > 0 || again.Interrupted {
			t.Errorf("not finished: %v", again)
		}
		// The placement group was rebuilt, so no leader has seen the recovery begin.
		if events := c.recoveryEvents(1); len(events) < 2 || !events[len(events)-1].Ended {
			t.Errorf("events: %v", events)
		}
	})
}

// TestRecoverRejected: whatever is rejected leaves the lost nodes able to return.
func TestRecoverRejected(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, key, survivor, lost := loneLeader(t, 1)
		other, ctx := c.Sequencer(), context.Background()
		p := c.Node(other).Process()
		rejected := func(want string, err error) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		c.Kill(lost[0])
		time.Sleep(noticed)
		if report := c.mustRecover(other); len(report.Ranges)+len(report.Lost) > 0 {
			t.Errorf("with one node down: %v", report)
		}
		c.Kill(lost[1])
		time.Sleep(noticed)
		gone := &pontoonpb.SetNodeState{Node: uint64(c.Node(lost[0]).id), State: pontoonpb.NodeState_NODE_GONE}
		rejected("outage permanent", errorOf(p.Admin().NodeState(ctx, gone)))
		rejected("is unreachable too", errorOf(p.Recovery().RangeRecover(ctx, &pontoonpb.RecoveryRequest{Lost: []uint64{gone.Node}})))
		c.Kill(survivor)
		time.Sleep(noticed)
		rejected("--recreate-empty", errorOf(c.tryRecover(ctx, other)))
		for _, i := range append(lost, survivor) {
			c.Restart(i)
		}
		c.AwaitReady(time.Minute)
		c.awaitAllServe(noticed)
		rejected("is reachable again", errorOf(p.Recovery().RangeRecover(ctx, &pontoonpb.RecoveryRequest{Lost: []uint64{gone.Node}})))

		c.lose(lost...) // with force, the node is removed, and recovery still works
		time.Sleep(noticed)
		gone.Force = true
		c.must(errorOf(p.Admin().NodeState(ctx, gone)))
		if report := c.mustRecover(other); recoveredRange(report, key) == nil {
			t.Errorf("%s was not recovered: %v", key, report)
		}
		c.awaitAllServe(noticed)
	})
}
