package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (o *operated) chooseSplit(id uint64) (*pontoonpb.RangeChangeResponse, error) {
	return o.admin().RangeSplit(o.ctx, &pontoonpb.RangeSplitRequest{RangeId: id, Preview: true})
}

// under runs f while request is repeated about 50 times per second.
func (o *operated) under(request, f func()) {
	ctx, cancel := context.WithCancel(o.ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(15 * time.Millisecond) {
			request()
		}
	})
	f()
}

// TestChosenSplitKey: the key divides the current load, whichever replica serves it, and otherwise the size.
func TestChosenSplitKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, rng := operate(t, "abcd", nil), rand.New(rand.NewPCG(1, 1))
		key := func(n int) []byte { return fmt.Appendf(nil, "k%03d", n) }
		put := func(n int) { checked(o.node().KV().Put(o.ctx, &pb.PutRequest{Key: key(n)})) }
		r := o.at("k")
		id := r.Range.Id
		_, err := o.chooseSplit(id)
		wantError(t, err, "fewer than two keys")
		for n := range 100 {
			checked(o.node().KV().Put(o.ctx, &pb.PutRequest{Key: key(n), Value: make([]byte, 100)}))
		}
		expect := func(why string, least, most int) {
			t.Helper()
			resp := checked(o.chooseSplit(id))
			wantLines(t, resp, why)
			if at := string(ids.EtcdKey(resp.After[1].Start)); at < string(key(least)) || at > string(key(most)) {
				t.Errorf("%s: split at %q, expected %s to %s", why, at, key(least), key(most))
			}
		}
		expect("too few requests", 45, 55)
		o.under(func() { put(80 + rng.IntN(20)) }, func() { expect("divides its load", 85, 95) })

		on, _ := o.nodesOf("k")
		follower := o.machine(on[slices.IndexFunc(on, func(n uint64) bool { return n != o.at("k").Leader })]).n
		o.under(func() {
			checked(follower.KV().Range(o.ctx, &pb.RangeRequest{Key: key(rng.IntN(20)), Serializable: true}))
		},
			func() { expect("divides its load", 5, 15) })
		expect("too few requests", 45, 80) // the earlier load no longer counts
		o.under(func() { put(7) }, func() { expect("single key", 8, 80) })
		if now := o.at("k").Range; string(now.End) != string(r.Range.End) || now.Id != id {
			t.Errorf("a preview has split the range: %v", now)
		}

		for range 10 {
			checked(o.node().Lease().LeaseGrant(o.ctx, &pb.LeaseGrantRequest{TTL: 600}))
		}
		wantLines(t, checked(o.chooseSplit(2)), "will be split at lease:")
		_, err = o.chooseSplit(1)
		wantError(t, err, "placement group")
		_, err = o.chooseSplit(999)
		wantError(t, err, "no range 999")
		_, err = o.admin().RangeSplit(o.ctx, &pontoonpb.RangeSplitRequest{RangeId: id})
		wantError(t, err, "with preview")

		if follower == o.node() {
			slices.Reverse(o.ms)
		}
		o.machine(uint64(follower.ID())).stop()
		wantLines(t, checked(o.chooseSplit(id)), "may be missing")
	})
}

func TestExplainNamesPins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", func(c *Config) { c.InitialSplits = [][]byte{[]byte("k")} })
		r := o.at("k")
		checked(o.admin().RangeTransfer(o.ctx, &pontoonpb.RangeTransferRequest{RangeId: r.Range.Id, To: r.Leader, PinSeconds: 60}))
		for key, pinned := range map[string]bool{"k": true, "a": false} {
			lines := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{RangeId: o.at(key).Range.Id})).Lines
			if strings.Contains(strings.Join(lines, "\n"), "pin 1 keeps its replicas in place and its leader on n") != pinned {
				t.Errorf("the range of %q is pinned: %v; explained as %q", key, pinned, lines)
			}
		}
	})
}

// TestStatusAgreesWithDrain: as soon as the plan shows a drained node without leaders, so does the overview.
func TestStatusAgreesWithDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", func(c *Config) {
			c.InitialSplits, c.LeaderPolicy = [][]byte{[]byte("f"), []byte("k"), []byte("p"), []byte("t")}, LeadersSpread
		})
		time.Sleep(10 * time.Second)
		standings := func() []*pontoonpb.NodeStanding { return checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).Nodes }
		i := slices.IndexFunc(standings(), func(n *pontoonpb.NodeStanding) bool {
			return n.Leaders > 0 && n.Node.Id != uint64(o.node().Sequencer())
		})
		node := standings()[i].Node
		o.setState(node.Id, pontoonpb.NodeState_NODE_DRAINING)
		for end := time.Now().Add(time.Minute); standings()[i].Leaders > 0 && time.Now().Before(end); {
			time.Sleep(10 * time.Millisecond)
		}
		overview := checked(o.admin().Overview(o.ctx, &pontoonpb.OverviewRequest{}))
		for _, n := range overview.Nodes {
			if n.Standing.Node.Id == node.Id && (n.State != "drained" || overview.Problems[0].Text != node.Name+" is drained") {
				t.Errorf("state %q, problems %v", n.State, overview.Problems)
			}
		}
	})
}
