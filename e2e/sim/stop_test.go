package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// anyRequest sends one kind of request, or a lease's whole life, through a node.
func anyRequest(ctx context.Context, n *Node, rng *rand.Rand, client int) error {
	key := func() string { return fmt.Sprintf("%s/%d", Key(rng.IntN(Keys)), client) }
	switch rng.IntN(4) {
	case 0:
		return errorOf(n.KV().Put(ctx, &pb.PutRequest{Key: []byte(key())}))
	case 1:
		return errorOf(n.KV().Range(ctx, &pb.RangeRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd), Limit: 3}))
	case 2:
		return errorOf(n.KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opPut(key()+"a", "v"), opPut(key()+"b", "v")}}))
	}
	l, err := n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})
	if err == nil {
		_, err = n.KV().Put(ctx, &pb.PutRequest{Key: []byte(key() + "l"), Lease: l.ID})
	}
	if err != nil {
		return err
	}
	return errorOf(n.Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: l.ID}))
}

// TestGracefulStop restarts each of five nodes, and twice the sequencer's, under requests through all the others.
// No request fails, and none waits for an election.
func TestGracefulStop(t *testing.T) {
	for _, policy := range []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread} {
		t.Run(string(policy), func(t *testing.T) {
			bubble(t, func(t *testing.T) { testGracefulStop(t, policy) })
		})
	}
}

func testGracefulStop(t *testing.T, policy node.LeaderPolicy) {
	c := New(t, Options{Nodes: 5, Policy: policy, Delay: 2 * time.Millisecond})
	for round := range 7 {
		time.Sleep(3 * time.Second)
		stopping := c.Node(round%5 + 1)
		if round >= 5 {
			stopping = c.Node(c.Sequencer())
		}
		var own, others sync.WaitGroup
		var closing, closed atomic.Bool
		for client := range 3 * c.Size() {
			n, wg, end := c.Node(client%c.Size()+1), &others, &closed
			if n == stopping {
				wg, end = &own, &closing
			}
			wg.Go(func() {
				for rng := rand.New(rand.NewPCG(c.Seed(), uint64(100*round+client))); !end.Load(); {
					began := time.Now()
					if err := anyRequest(t.Context(), n, rng, client); err != nil || time.Since(began) > 900*time.Millisecond {
						t.Errorf("through node %d while node %d stops: error %v after %v", n.index, stopping.index, err, time.Since(began))
						return
					}
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		closing.Store(true)
		own.Wait() // as the node's server would
		c.must(stopping.Stop())
		time.Sleep(100 * time.Millisecond)
		closed.Store(true)
		others.Wait()
		stopping.Restart()
		c.AwaitReady(readyWithin)
	}
}

// TestDiskErrors: the disk under the sequencer and most leaders returns errors, or the process has no file
// descriptors left. The node reports the cause and stops, the other five soon serve again, and no write is lost.
func TestDiskErrors(t *testing.T) {
	for _, cause := range []syscall.Errno{syscall.EIO, syscall.EMFILE} {
		t.Run(cause.Error(), func(t *testing.T) {
			bubble(t, func(t *testing.T) { testDiskErrors(t, cause) })
		})
	}
}

func testDiskErrors(t *testing.T, cause syscall.Errno) {
	var sick atomic.Int64
	c := New(t, Options{Nodes: 6, Policy: node.LeadersGathered, Configure: func(i int, cfg *node.Config) {
		cfg.FS = errorfs.Wrap(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			opens := op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpReuseForWrite || op.Kind == errorfs.OpOpen
			if sick.Load() == int64(i) && (cause == syscall.EIO || opens) {
				return cause
			}
			return nil
		}))
		cfg.Logger = cfg.Logger.WithOptions(zap.Hooks(func(e zapcore.Entry) error {
			if strings.Contains(e.Message, "corrupt") { // an operator would erase a node that only needs a restart
				t.Errorf("node %d logs %q", i, e.Message)
			}
			return nil
		}))
	}})
	time.Sleep(3 * time.Second)
	n := c.Node(c.Sequencer())
	other, p := c.Node(n.index%6+1), n.process()
	n.setMayEnd(true)
	sick.Store(int64(n.index))
	var stop sync.WaitGroup
	stop.Go(func() {
		select {
		case <-p.failed:
			if !errors.Is(p.err, cause) {
				t.Errorf("the node reports %v", p.err)
			}
			_ = n.Stop() // it returns the cause again
		case <-time.After(time.Minute):
			t.Error("the node keeps running")
		}
	})
	value := make([]byte, 50<<10) // the engine soon needs its next log file
	for i := range 3 * Keys {
		took := c.Eventually(ProgressWithin, "a put through another node", func() error {
			return errorOf(other.KV().Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "%s/%d", Key(i%Keys), i), Value: value}))
		})
		if took > 4*time.Second {
			t.Errorf("a put through another node took %v", took)
		}
	}
	stop.Wait()
	sick.Store(0)
	n.setMayEnd(false)
	n.Restart()
	c.AwaitReady(readyWithin)
	r, err := n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd), CountOnly: true})
	if err != nil || r.Count != 3*Keys {
		t.Errorf("after the restart: %v, error %v; want %d keys", r, err, 3*Keys)
	}
}

func (n *Node) setMayEnd(may bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mayEnd = may
}
