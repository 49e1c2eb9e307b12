package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// linkFilledKeys sends Txns of two random keys between those of fillKiB, through any node, until stop is called.
func (c *Cluster) linkFilledKeys(keys int) (stop func()) {
	load := newSideLoads(c)
	load.every(250*time.Millisecond, func(ctx context.Context, n *Node, rng *rand.Rand) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		put := func() *pb.RequestOp {
			return asRequestOp(&pb.PutRequest{Key: fmt.Appendf(nil, "fill/%04d/%d", rng.IntN(keys), rng.IntN(2))})
		}
		for range 4 {
			_, _ = n.KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put(), put()}}) // a few name one key twice
		}
	})
	return load.stop
}

// explains returns a check that the explanation of a range or a node has a text.
func (c *Cluster) explains(q *pontoonpb.PlanQuery, text string) func() error {
	return func() error {
		return c.Node(1).run(func(p *node.Node) error {
			plan, err := p.Admin().Plan(auth.AsNode(c.t.Context()), q)
			if lines := strings.Join(plan.GetLines(), "\n"); err == nil && !strings.Contains(lines, text) {
				return fmt.Errorf("the explanation is:\n%s", lines)
			}
			return err
		})
	}
}

// TestLinkedStoreComesTogether: a store is spread over six nodes while it gets only puts, also if they continue as Txns
// before the upgrade is finished. Afterwards it merges, and stays one range under a placement leader that has no samples.
func TestLinkedStoreComesTogether(t *testing.T) {
	const keys = 120
	scaleRanges(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 6, Replicas: 3, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.MergeAfter = 10 * time.Second
		}})
		spread := func() error {
			if ranges, least := c.userRanges(); least == 0 {
				return fmt.Errorf("there are %d ranges, and some node has none", ranges)
			}
			return nil
		}
		whole := func() error {
			if ranges, _ := c.userRanges(); ranges > 1 {
				return fmt.Errorf("there are %d ranges", ranges)
			}
			return nil
		}
		c.unfinishUpgrade()
		c.fillKiB(keys)
		c.Eventually(2*time.Minute, "all nodes get data", spread)
		stop := c.linkFilledKeys(keys)
		defer stop()
		c.always(30*time.Second, "nothing merges during an upgrade", spread)

		c.Eventually(time.Minute, "the upgrade is finished", func() error {
			return c.Node(1).run(func(p *node.Node) error {
				return errorOf(p.Admin().FinishUpgrade(auth.AsNode(t.Context()), &pontoonpb.FinishUpgrade{}))
			})
		})
		c.Eventually(2*time.Minute, "the ranges merge", whole)
		stop()

		c.Kill(c.Sequencer())
		c.Heal()
		c.AwaitReady(ProgressWithin)
		c.always(20*time.Second, "the range stays whole", whole)
		c.must(c.explains(&pontoonpb.PlanQuery{RangeId: uint64(ids.FirstUserRange)}, "its keys are linked: ")())
		c.must(c.Node(1).run(func(p *node.Node) error {
			settings, err := p.Admin().Settings(auth.AsNode(t.Context()), &pontoonpb.SettingsRequest{})
			for _, s := range settings.GetSettings() {
				if s.Name == setting.Links {
					t.Errorf("clients can read the keys in %s", s.Value)
				}
			}
			return err
		}))
	})
}
