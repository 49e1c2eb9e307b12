package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// TestOperators gives random commands to a cluster with a random topology, and holds it to its word:
//
//   - What a preview or the status calls tolerated is tolerated, by the replicas and when it is done to the cluster.
//   - Every rule that can be met is met, and the others are reported and cost no replica.
//   - A cluster that status shows at rest changes no range after a restart.
//   - No command fills a disk. One whose data does not fit is reported, and completes once there is space.
//
//longtest:search -sim.seeds=25
func TestOperators(t *testing.T) {
	rounds := 1
	if *seedFlag == 0 && *seedsFlag == 1 {
		rounds = 3
	}
	for range rounds {
		seeds(t, func(t *testing.T, seed uint64) {
			w := newWorld(t, seed)
			w.writeValues()
			promised := w.settle()
			w.fillDisks()
			for range 2 + w.rng.IntN(3) {
				promised = w.operate()
			}
			w.restartAtRest()
			w.failWhatIsTolerated(promised)
		})
	}
}

// world is a cluster, and what its operator has asked of it.
type world struct {
	*Cluster
	rng      *rand.Rand
	zones    int
	labels   map[int]map[string]string // by node
	replicas int                       // the setting; 0: auto
	rules    map[string]*rule.Rule
	// ledByHand says that a leader was pinned, which a rule's preference need not overrule.
	ledByHand bool

	disks worldDisks
	// tight says that some disks are nearly full, and blocked that a preview or the status has reported a shortfall.
	tight, blocked bool
}

const worldNodesMax = 7

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{
		rng: rand.New(rand.NewPCG(seed, 37)), labels: map[int]map[string]string{},
		rules: map[string]*rule.Rule{},
	}
	w.zones = []int{1, 2, 3, 3, 3, 4}[w.rng.IntN(6)]
	for i := 1; i <= worldNodesMax; i++ {
		zone := i
		if w.rng.IntN(4) == 0 {
			zone = w.rng.IntN(w.zones)
		}
		w.labels[i] = map[string]string{"zone": w.zone(zone), "disk": pickOne(w.rng, "ssd", "ssd", "hdd")}
	}
	atStart := maps.Clone(w.labels) // a label that was changed online must survive the old flag
	w.replicas = pickOne(w.rng, 0, 3, 3)
	w.disks.draw(w.rng)
	w.Cluster = New(t, Options{
		Seed: seed, Nodes: pickOne(w.rng, 3, 4, 4, 5, 5, 6), Replicas: []int{-1, 3}[min(w.replicas, 1)],
		Splits: 1 + w.rng.IntN(3), Sync: -1, Policy: pickOne(w.rng, node.LeadersAuto, node.LeadersSpread),
		Configure: func(i int, cfg *node.Config) {
			cfg.Labels, cfg.OnLogWrite = maps.Clone(atStart[i]), nil
			cfg.DiskFree = func() (uint64, uint64, error) { return w.diskFree(i) }
		},
	})
	w.Logf("%d nodes, replicas=%d, labels %v", w.Size(), w.replicas, w.labels)
	return w
}

func pickOne[T any](rng *rand.Rand, of ...T) T { return of[rng.IntN(len(of))] }

func (w *world) zone(i int) string { return string(rune('a' + i%w.zones)) }

// live returns the nodes that are up and stay in the cluster.
func (w *world) live() (nodes []int) {
	for _, n := range w.staying() {
		if n.Up() {
			nodes = append(nodes, n.index)
		}
	}
	return nodes
}

type adminMethod[Q, R any] = func(pontoonpb.AdminServer, context.Context, Q) (R, error)

// ask calls a method of the admin service on some live node.
func ask[Q, R any](w *world, method adminMethod[Q, R], q Q) (R, error) {
	ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 20*time.Second)
	defer cancel()
	return method(w.Node(pickOne(w.rng, w.live()...)).Process().Admin(), ctx, q)
}

// poll is Eventually for conditions that are expensive to check.
func (w *world) poll(what string, f func() error) {
	w.t.Helper()
	w.Eventually(2*time.Minute, what, func() error {
		err := f()
		if err != nil {
			time.Sleep(500 * time.Millisecond)
		}
		return err
	})
}

// status returns the overview once it comes from a leader that has heard from exactly the live nodes.
func (w *world) status() (o *pontoonpb.OverviewResponse) {
	w.t.Helper()
	w.poll("status", func() (err error) {
		if o, err = ask(w, pontoonpb.AdminServer.Overview, &pontoonpb.OverviewRequest{}); err != nil {
			return err
		}
		for _, n := range o.Nodes {
			s := n.Standing
			if s.Node.State < pontoonpb.NodeState_NODE_LEAVING && s.Live != w.Node(w.index(ids.NodeID(s.Node.Id))).Up() {
				return fmt.Errorf("%s is %s", s.Node.Name, n.State)
			}
		}
		if o.Leader == 0 || len(o.Errors) > 0 {
			return fmt.Errorf("incomplete: %v %v", o.Problems, o.Errors)
		}
		return nil
	})
	return o
}

func (w *world) index(id ids.NodeID) int {
	return 1 + slices.IndexFunc(w.all(), func(n *Node) bool { return n.id == id })
}

func (w *world) directory() (all []*ids.Descriptor) {
	w.poll("the directory", func() error {
		all = nil
		return w.eachRange(pickOne(w.rng, w.live()...), func(d *ids.Descriptor) error {
			all = append(all, d)
			return nil
		})
	})
	return all
}

// settle waits until status shows nothing left to do, and checks the cluster. It returns the stated tolerance.
func (w *world) settle() *pontoonpb.FaultTolerance {
	w.t.Helper()
	var o *pontoonpb.OverviewResponse
	var since time.Time
	calm := 2 * time.Second // status is as old as the last plan
	if w.tight {
		calm += reportsWithin // the space that the last move has freed may allow another
	}
	w.poll("rest", func() error {
		w.probe()
		if o = w.status(); hasShortfall(o) {
			w.blocked, since = true, time.Time{}
			if o.Rebalancing == nil || o.Rebalancing.Blocked {
				w.freeSpace()
			}
			return fmt.Errorf("%v, %v", o.Warnings, o.Rebalancing)
		}
		moving := slices.ContainsFunc(o.Jobs, func(j *pontoonpb.JobRecord) bool { return j.UntilUnix == 0 })
		if o.Rebalancing != nil || len(o.UnderWay) > 0 || moving {
			since = time.Time{}
			return fmt.Errorf("%v, steps %v, jobs %v", o.Rebalancing, o.UnderWay, o.Jobs)
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < calm {
			return errors.New("only for a moment")
		}
		return nil
	})
	for _, n := range o.Nodes {
		if i := w.index(ids.NodeID(n.Standing.Node.Id)); w.Node(i).leaves() {
			if n.State != "removed" {
				w.t.Fatalf("at rest, node %d is %s", i, n.State)
			}
			w.Node(i).Kill()
		}
	}
	w.checkStatus(o)
	w.checkRules()
	return o.FaultTolerance
}

// restartAtRest restarts the placement leader or all nodes, and expects that no range changes.
func (w *world) restartAtRest() {
	before := fmt.Sprint(w.layout())
	nodes := pickOne(w.rng, w.live(), []int{w.Sequencer()})
	for _, i := range nodes {
		w.Kill(i)
	}
	for _, i := range nodes {
		w.Restart(i)
	}
	w.AwaitReady(time.Minute)
	w.settle()
	if after := fmt.Sprint(w.layout()); after != before {
		w.t.Fatalf("the ranges were\n%s\nand after a restart are\n%s", before, after)
	}
}

// layout returns the generation and the voters of each range.
func (w *world) layout() map[ids.RangeID]string {
	all := map[ids.RangeID]string{}
	for _, d := range w.directory() {
		all[d.ID] = fmt.Sprint(d.Generation, w.voters(d))
	}
	return all
}

// failWhatIsTolerated kills the nodes or the zone of a promise, and then whatever status still calls tolerated.
func (w *world) failWhatIsTolerated(promised *pontoonpb.FaultTolerance) {
	for {
		live := w.live()
		w.rng.Shuffle(len(live), func(i, j int) { live[i], live[j] = live[j], live[i] })
		var choices [][]int
		if promised.Nodes > 0 {
			choices = append(choices, live[:1+w.rng.IntN(int(promised.Nodes))], live[:promised.Nodes])
		}
		for _, d := range promised.Domains {
			for _, value := range d.Tolerated {
				choices = append(choices, w.liveWith(d.Label, value))
			}
		}
		if choices = slices.DeleteFunc(choices, func(nodes []int) bool { return len(nodes) == 0 }); len(choices) == 0 {
			return
		}
		w.Logf("tolerated: %s", promised.Text)
		for _, i := range pickOne(w.rng, choices...) {
			w.Kill(i)
		}
		w.poll("service after failures that were to be tolerated: "+promised.Text, w.serves)
		o := w.status()
		w.checkStatus(o)
		promised = o.FaultTolerance
	}
}

func (w *world) liveWith(label, value string) []int {
	return slices.DeleteFunc(w.live(), func(i int) bool { return w.labels[i][label] != value })
}

// serves grants a lease, writes to every user range, and reads all of them.
func (w *world) serves() error {
	ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 10*time.Second)
	defer cancel()
	n := w.Node(pickOne(w.rng, w.live()...))
	lease, err := n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
	if err != nil {
		return err
	}
	written := 0
	err = w.eachRange(n.index, func(d *ids.Descriptor) error {
		if d.ID == ids.PlacementRange || ids.SystemSpan.Covers(d.Span) {
			return nil
		}
		written++
		key := append(slices.Clone(ids.EtcdKey(d.Span.Start)), 0)
		return errorOf(n.KV().Put(ctx, &pb.PutRequest{Key: key, Lease: lease.ID}))
	})
	if err != nil {
		return err
	}
	got, err := n.KV().Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	read := len(slices.DeleteFunc(got.GetKvs(), func(kv *mvccpb.KeyValue) bool { return bytes.HasSuffix(kv.Key, []byte("-probe")) }))
	if err == nil && read != Keys+written {
		w.t.Fatalf("read %d keys after writing %d", read, Keys+written)
	}
	return err
}
