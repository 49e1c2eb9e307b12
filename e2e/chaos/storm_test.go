package chaos

import (
	"context"
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

var stormFlag = flag.Duration("chaos.storm", 12*time.Second, "how long ranges and nodes come and go while nodes are killed")

// TestStorm splits, merges and moves ranges, transfers leaders, has a node join and drains another, while one
// node after the other is killed. The clients must see no violation. Afterwards all replicas of a range have
// to be equal.
func TestStorm(t *testing.T) {
	longtest.Skip(t)
	t.Parallel() // its clients mostly wait, and it measures no throughput
	seed := begin(t)
	c := startClusterAt(t, splits)
	rec := history.NewRecorder(nil)
	cl := newClients(rec)
	cl.pause = 50 * time.Millisecond
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	if err := cl.run(ctx, c.Endpoints(), 8, seed); err != nil {
		t.Fatal(err)
	}
	o := newOperator(t, c, seed)
	joined, err := c.Join()
	if err != nil {
		t.Fatal(err)
	}
	ready, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := joined.WaitReady(ready); err != nil {
		t.Fatal(err)
	}
	steering, done := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { o.run(steering) })
	killEachOther(t, c, rand.New(rand.NewPCG(seed, 1)))
	done()
	wg.Wait()
	settling := time.Now()
	o.finish(t)
	t.Logf("settled, and all replicas compared, after %v", time.Since(settling))
	stop()
	cl.wg.Wait()
	finalReads(t, c, rec)
	ops, err := rec.Finish()
	if err != nil {
		t.Error(err)
	}
	acked := 0
	for i := range ops {
		if ops[i].Outcome == history.OK {
			acked++
		}
	}
	t.Logf("%d operations, %d acknowledged; the operator did %v", len(ops), acked, o.did)
	if acked == 0 || o.did["split"] == 0 || o.did["transfer"] == 0 || o.did["move"] == 0 {
		t.Error("some of what was to happen did not")
	}
	for _, v := range history.Check(ops) {
		t.Error(v)
	}
}

// killEachOther kills one node at a time for a while. TestKillNodes measures what that costs clients.
func killEachOther(t *testing.T, c *proc.Cluster, rng *rand.Rand) {
	t.Helper()
	for end := time.Now().Add(*stormFlag); time.Now().Before(end); {
		time.Sleep(time.Duration(rng.Int64N(int64(steady))))
		n := c.Nodes[rng.IntN(len(c.Nodes))]
		if err := n.Kill(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Duration(rng.Int64N(int64(steady))))
		if err := n.Start(); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := n.WaitReady(ctx)
		cancel()
		if err != nil {
			t.Fatal(err)
		}
	}
}

// operator changes a cluster at random, over its client endpoints. Many of its requests are refused, or lost
// with the node that got them.
type operator struct {
	rng     *rand.Rand
	admins  []pontoonpb.AdminClient
	members []uint64 // node ids
	did     map[string]int
	drained uint64
}

func newOperator(t *testing.T, c *proc.Cluster, seed uint64) *operator {
	t.Helper()
	o := &operator{rng: rand.New(rand.NewPCG(seed, 2)), did: map[string]int{}}
	for _, n := range c.Nodes {
		conn, err := grpc.NewClient(strings.TrimPrefix(n.Client, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		o.admins = append(o.admins, pontoonpb.NewAdminClient(conn))
	}
	return o
}

func (o *operator) run(ctx context.Context) {
	for ctx.Err() == nil {
		a := o.admins[o.rng.IntN(len(o.admins))]
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		what, err := o.act(attempt, a)
		cancel()
		if err == nil {
			o.did[what]++
		} else {
			o.did["failed "+what]++
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(o.rng.Int64N(int64(400 * time.Millisecond)))):
		}
	}
}

func (o *operator) act(ctx context.Context, a pontoonpb.AdminClient) (string, error) {
	all, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{UserOnly: true})
	if err != nil {
		return "look", err
	}
	plan, err := a.Plan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return "look", err
	}
	o.members = o.members[:0]
	for _, n := range plan.Nodes {
		o.members = append(o.members, n.Node.Id)
	}
	r := all.Ranges[o.rng.IntN(len(all.Ranges))].Range
	has := r.Replicas[o.rng.IntN(len(r.Replicas))].Node
	switch k := o.rng.IntN(10); {
	case k < 3:
		_, err = a.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte(keys[o.rng.IntN(len(keys))])})
		return "split", err
	case k == 3:
		_, err = a.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: r.Id})
		return "merge", err
	case k < 6:
		_, err = a.RangeTransfer(ctx, &pontoonpb.RangeTransferRequest{RangeId: r.Id, To: has})
		return "transfer", err
	case k < 9:
		free := slices.DeleteFunc(slices.Clone(o.members), func(n uint64) bool {
			return slices.ContainsFunc(r.Replicas, func(p *pontoonpb.ReplicaDescriptor) bool { return p.Node == n })
		})
		if len(free) == 0 {
			return "look", nil
		}
		_, err = a.RangeMove(ctx, &pontoonpb.RangeMoveRequest{RangeId: r.Id, From: has, To: free[o.rng.IntN(len(free))]})
		return "move", err
	}
	if o.drained != 0 {
		return "undrain", o.undrain(ctx, a)
	}
	o.drained = o.members[o.rng.IntN(len(o.members))]
	_, err = a.NodeState(ctx, &pontoonpb.SetNodeState{Node: o.drained, State: pontoonpb.NodeState_NODE_DRAINING, BestEffort: true})
	return "drain", err
}

func (o *operator) undrain(ctx context.Context, a pontoonpb.AdminClient) error {
	_, err := a.NodeState(ctx, &pontoonpb.SetNodeState{Node: o.drained, State: pontoonpb.NodeState_NODE_UP})
	if err == nil {
		o.drained = 0
	}
	return err
}

// finish waits until every range has all its replicas, and compares them.
func (o *operator) finish(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	a := o.admins[0]
	for o.drained != 0 && ctx.Err() == nil {
		if err := o.undrain(ctx, a); err != nil {
			time.Sleep(100 * time.Millisecond)
		}
	}
	for {
		why := o.settled(ctx, t, a)
		if why == "" {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("the cluster does not settle: %s", why)
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// settled returns what is not finished yet, or nothing if all ranges have their replicas.
func (o *operator) settled(ctx context.Context, t *testing.T, a pontoonpb.AdminClient) string {
	t.Helper()
	all, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{})
	if err != nil {
		return err.Error()
	}
	for _, r := range all.Ranges {
		if n := len(r.Range.Replicas); n != 3 || slices.ContainsFunc(r.Range.Replicas, func(p *pontoonpb.ReplicaDescriptor) bool { return p.Learner || p.Leaving }) {
			return "a range has the replicas " + r.Range.String()
		}
	}
	for _, r := range all.Ranges {
		if r.Range.Id == uint64(ids.PlacementRange) {
			continue
		}
		resp, err := a.RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: r.Range.Id})
		if err != nil {
			return err.Error()
		}
		if resp.Verdict == pontoonpb.RangeCheckResponse_DIFFERENT {
			t.Errorf("the replicas of a range differ: %v", resp)
		}
		for _, p := range resp.Replicas {
			if p.Error != "" {
				return p.Error
			}
		}
	}
	return ""
}
