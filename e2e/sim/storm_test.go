package sim

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/recipes"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestStorm combines everything that can happen to a cluster. Ranges are split, merged and moved, and leaders
// move. Nodes die, sleep, are cut off, join, are drained and leave. Placement makes its own changes.
// Meanwhile there are clients that write and read, watchers, a bank, and locks and elections with leases. No
// client may see an error of the store. Afterwards each range is complete, and all its replicas are equal.
func TestStorm(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		g := &gauges{}
		opt := Options{Seed: seed, CheckRaft: true, Nodes: 3 + int(seed%3), Splits: 2, Configure: func(i int, cfg *node.Config) {
			g.configure(i, cfg)
			watchConfig(seed%2 == 0)(i, cfg)
			// A node that is away for long is replaced, and comes back after all.
			cfg.Balance.RepairAfter = 8 * time.Second
		}}
		if seed%4 < 2 {
			opt.Policy = node.LeadersSpread
		}
		c := New(t, opt)
		w := c.StartClients(ClientOptions{Clients: 6, Think: 40 * time.Millisecond})
		ws := w.StartWatchers(WatchOptions{Streams: 4, Watchers: 10})
		bank := c.OpenBank(BankOptions{Prefix: "b", Clients: 3, Readers: 1, Think: 100 * time.Millisecond})
		crafts, err := recipes.Start(recipes.Options{Seed: seed, Drift: 0.05, Dial: func(
			i int, leases func(pb.LeaseClient) pb.LeaseClient,
		) (*clientv3.Client, error) {
			return c.Client(1+i%c.Size(), leases), nil
		}})
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		defer crafts.Close()

		op := c.startOperator()
		c.Nemesis(*durationFlag/2, AllFaults|Splits|Merges|Moves)
		op.finish()
		took := c.Eventually(3*time.Minute, "every range is there in full, and no change is half done", func() error {
			return c.Settled(c.staying()[0].index, 3)
		})
		c.compareReplicas(c.staying()[0].index)
		if n := g.sum(t, "pontoon_range_corrupt_total"); n > 0 {
			t.Errorf("seed %d: %v replicas were found to differ", seed, n)
		}
		t.Logf("%d nodes, %d of them stay; settled after %v", c.Size(), len(c.staying()), took)

		t.Log(bank.CloseBank())
		w.Stop() // the next steps read everything that has happened
		r, err := crafts.Finish()
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		t.Log(r)
		for _, v := range r.Violations[:min(len(r.Violations), 5)] {
			t.Errorf("seed %d: %v", seed, v)
		}
		v := c.Verify(w)
		t.Log(v)
		t.Log(ws.Verify(v.Revision))
		c.awaitNoRecords(t, 25*time.Second)
	})
}

// operator changes a cluster as operators do. It acts at random, whatever the state of the cluster is.
type operator struct {
	c    *Cluster
	rng  *rand.Rand
	stop chan struct{}
	done sync.WaitGroup
	// out has the nodes that are drained.
	out []int
}

// nodesMost is the greatest number of nodes at the same time.
const nodesMost = 6

func (c *Cluster) startOperator() *operator {
	o := &operator{c: c, rng: rand.New(rand.NewPCG(c.opt.Seed, 3)), stop: make(chan struct{})}
	o.done.Go(o.run)
	return o
}

func (o *operator) run() {
	for {
		select {
		case <-o.stop:
			return
		case <-time.After(time.Duration(o.rng.Int64N(int64(3 * time.Second)))):
		}
		staying := o.c.staying()
		i := staying[o.rng.IntN(len(staying))].index
		switch k := o.rng.IntN(12); {
		case k < 2 && len(staying) < nodesMost:
			o.c.Join()
		case k == 2 && len(staying) > 3 && len(o.out) == 0:
			_ = o.set(i, pontoonpb.NodeState_NODE_LEAVING)
		case k < 5 && len(staying) > 3 && len(o.out) == 0:
			// A request that times out may take effect all the same.
			if err := o.set(i, pontoonpb.NodeState_NODE_DRAINING); !refusedState(err) {
				o.out = append(o.out, i)
			}
		case k < 7:
			o.back()
		case k < 9:
			_ = o.c.Merge(i, o.key())
		default:
			_ = o.c.Split(i, o.key())
		}
	}
}

// finish ends the operator and undoes its temporary changes.
func (o *operator) finish() {
	close(o.stop)
	o.done.Wait()
	o.c.Eventually(time.Minute, "nobody is drained any more", o.back)
}

// set sets the wanted state of a node, through another node.
func (o *operator) set(i int, s pontoonpb.NodeState) error {
	through := slices.DeleteFunc(o.c.staying(), func(n *Node) bool { return n.index == i })
	return o.c.trySetState(through[o.rng.IntN(len(through))].index, i, s)
}

// refusedState reports whether a change of a node's state certainly had no effect.
func refusedState(err error) bool {
	return errors.Is(err, ErrDown) || status.Code(err) == codes.FailedPrecondition
}

func (o *operator) back() error {
	for len(o.out) > 0 {
		if err := o.set(o.out[0], pontoonpb.NodeState_NODE_UP); err != nil {
			return err
		}
		o.out = o.out[1:]
	}
	return nil
}

// key returns a key in a part of the keyspace that clients use.
func (o *operator) key() string {
	switch o.rng.IntN(3) {
	case 0:
		return recipes.Splits[o.rng.IntN(len(recipes.Splits))]
	case 1:
		return "b" + string(rune('0'+o.rng.IntN(5)))
	}
	return Key(o.rng.IntN(Keys))
}
