package sim

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// operation is something that a client or an operator asks of a node.
type operation struct {
	name string
	run  func(ctx context.Context, p *node.Node) error
}

// run performs an operation through node i, and fails the test if it fails or takes longer than within.
func (c *Cluster) run(i int, op operation, within time.Duration) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	_, err := call(ctx, c.Node(i), func(ctx context.Context, p *node.Node) (struct{}, error) {
		return struct{}{}, op.run(ctx, p)
	})
	if err != nil {
		c.t.Errorf("%s through node %d: %v", op.name, i, err)
	}
}

func saveSnapshot(ctx context.Context, p *node.Node) error {
	cfg := p.BackupConfig()
	cfg.Dir += "-test"
	s, err := backup.New(cfg)
	if err != nil {
		return err
	}
	err = s.Snapshot(ctx, backup.Options{}, func(snap *backup.Snapshot) error {
		return errorOf(snap.WriteTo(io.Discard))
	})
	return errors.Join(err, s.Close())
}

func compactPhysically(ctx context.Context, p *node.Node) error {
	put, err := p.KV().Put(ctx, &pb.PutRequest{Key: []byte(Key(0)), Value: []byte("v")})
	if err != nil {
		return err
	}
	return errorOf(p.KV().Compact(ctx, &pb.CompactionRequest{Revision: put.Header.Revision, Physical: true}))
}

// maintenance has the operations that involve every range or every node.
var maintenance = []operation{
	{"snapshot", saveSnapshot},
	{"hashkv", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Maintenance().HashKV(ctx, &pb.HashKVRequest{}))
	}},
	{"physical compaction", compactPhysically},
	{"defragment", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Maintenance().Defragment(ctx, &pb.DefragmentRequest{}))
	}},
	{"member list", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Cluster().MemberList(ctx, &pb.MemberListRequest{Linearizable: true}))
	}},
	{"lease list", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Lease().LeaseLeases(ctx, &pb.LeaseLeasesRequest{}))
	}},
	{"range list", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().RangeList(ctx, &pontoonpb.RangeListRequest{CountKeys: true}))
	}},
	{"range check", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: uint64(RangeID(1))}))
	}},
	{"range split", func(ctx context.Context, p *node.Node) error {
		key := []byte(Key(Keys-1) + p.ID().String())
		return errorOf(p.Admin().RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: key}))
	}},
	{"status", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().Overview(ctx, &pontoonpb.OverviewRequest{}))
	}},
	{"keys", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().Keys(ctx, &pontoonpb.KeysRequest{}))
	}},
	{"heat", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().Heat(ctx, &pontoonpb.HeatRequest{}))
	}},
	{"memory", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().Memory(ctx, &pontoonpb.MemoryRequest{}))
	}},
	{"watchers", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().Watchers(ctx, &pontoonpb.ActivityRequest{}))
	}},
	{"transactions", func(ctx context.Context, p *node.Node) error {
		return errorOf(p.Admin().Transactions(ctx, &pontoonpb.ActivityRequest{}))
	}},
}

// TestDeadMinority loses one node of seven, so that most ranges have no replica on the node that is asked.
// Every operation succeeds on every other node. The first snapshot starts before the loss is noticed.
func TestDeadMinority(t *testing.T) {
	longtest.Skip(t)
	for name, fail := range map[string]func(*Cluster, int){
		"killed": (*Cluster).Kill, "black hole": (*Cluster).Isolate,
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Nodes: 7, Splits: 7, Policy: node.LeadersSpread})
				for k := range Keys {
					putWithin(t, c, 1, Key(k), 5*time.Second)
				}
				dead := c.Leader(RangeID(rand.New(rand.NewPCG(seed, 0)).IntN(8)))
				fail(c, dead)
				for _, op := range maintenance {
					for i := 1; i <= c.Size() && !t.Failed(); i++ {
						if i != dead {
							c.run(i, op, 20*time.Second)
						}
					}
				}
			})
		})
	}
}
