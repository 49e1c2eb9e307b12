package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// sideLoads runs workloads in the background. Those in this file check their own results, and can run beside any other.
type sideLoads struct {
	c      *Cluster
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	loops  uint64
	paused atomic.Bool  // no step begins
	steps  atomic.Int64 // in progress
}

func newSideLoads(c *Cluster) *sideLoads {
	s := &sideLoads{c: c}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

func (s *sideLoads) stop() {
	s.cancel()
	s.wg.Wait()
}

// every calls step with a random node, after random pauses of up to most.
func (s *sideLoads) every(most time.Duration, step func(ctx context.Context, n *Node, rng *rand.Rand)) {
	s.loops++
	rng := rand.New(rand.NewPCG(s.c.Seed(), 3400+s.loops))
	s.wg.Go(func() {
		for clock.Sleep(s.ctx, time.Duration(rng.Int64N(int64(most)))) {
			if s.steps.Add(1); !s.paused.Load() {
				ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
				step(ctx, oneOf(rng, s.c.staying()...), rng)
				cancel()
			}
			s.steps.Add(-1)
		}
	})
}

// pause keeps steps from beginning, until resume is called.
func (s *sideLoads) pause() (resume func()) {
	s.paused.Store(true)
	return func() { s.paused.Store(false) }
}

// awaitSteps waits for the steps that began before a pause.
func (s *sideLoads) awaitSteps() {
	for s.steps.Load() > 0 {
		time.Sleep(20 * time.Millisecond)
	}
}

func (s *sideLoads) errorf(format string, args ...any) {
	s.c.Logf(format, args...)
	s.c.t.Errorf("seed %d: %s", s.c.Seed(), fmt.Sprintf(format, args...))
}

// counts checks that a count equals the length of the list at its revision.
// Either read may fail, because its ranges may lack quorum or be compacted meanwhile.
func (s *sideLoads) counts() {
	s.every(time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		count, err := n.KV().Range(ctx, &pb.RangeRequest{
			Key: []byte{0}, RangeEnd: []byte{0}, Limit: 2, Serializable: rng.IntN(3) == 0, CountOnly: rng.IntN(2) == 0,
		})
		if err != nil {
			return
		}
		at := count.Header.Revision
		list, err := oneOf(rng, s.c.staying()...).KV().Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: at})
		if err == nil && int64(len(list.Kvs)) != count.Count {
			s.errorf("node %d counts %d keys at revision %d, which has %d", n.index, count.Count, at, len(list.Kvs))
		}
	})
}

// leasedPrefixes lie in the first and the last range.
var leasedPrefixes = []string{"a/leased/", "z/leased/"}

// countLeased counts the keys whose names begin with name, at one revision.
func countLeased(ctx context.Context, n *Node, name string) (keys int64, err error) {
	txn := &pb.TxnRequest{}
	for _, prefix := range leasedPrefixes {
		get := &pb.RangeRequest{Key: []byte(prefix + name), RangeEnd: []byte(prefix + name + "\xff")}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
	}
	resp, err := n.KV().Txn(ctx, txn)
	for _, r := range resp.GetResponses() {
		keys += r.GetResponseRange().GetCount()
	}
	return keys, err
}

// revocations enables auth, logs the other workloads in as root, and keeps revoking and granting a user's role.
// Each change must apply on all nodes once it has been acknowledged.
func (s *sideLoads) revocations() *worker {
	user := s.c.addWorkers(1)[0]
	s.c.changeAuth(0, func(ctx context.Context, a pb.AuthServer) error {
		resp, err := a.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "r"})
		if err == nil {
			s.c.token.Store(&resp.Token)
		}
		return err
	})
	granted := true
	s.every(2*time.Second, func(_ context.Context, n *Node, _ *rand.Rand) {
		granted = !granted
		user.setRole(s.c, n.index, granted)
	})
	s.every(200*time.Millisecond, func(ctx context.Context, n *Node, rng *rand.Rand) {
		ctx = withToken(ctx, user.token)
		key, write := []byte(oneOf(rng, "a/guarded", "z/guarded")), rng.IntN(2) == 0
		before := user.changes.Load()
		_, err := call(ctx, n, func(ctx context.Context, p *node.Node) (any, error) {
			if write {
				return p.ClientKV().Put(ctx, &pb.PutRequest{Key: key})
			}
			return p.ClientKV().Range(ctx, &pb.RangeRequest{Key: key})
		})
		if why := judge(before, user.changes.Load(), err); why != nil {
			s.errorf("a request of %s at node %d: %v", user.name, n.index, why)
		}
	})
	return user
}
