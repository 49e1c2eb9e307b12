package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestFullDisk: the disk of one node is full. Requests through all nodes behave the same. What would add data
// to ranges on that node is refused, as etcd refuses it. What frees space succeeds. When there is space
// again, everything succeeds.
func TestFullDisk(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const disk = 100 << 30
		var free atomic.Uint64
		free.Store(disk)
		c := New(t, Options{Seed: 1, Configure: func(i int, cfg *node.Config) {
			cfg.DiskFree = func() (uint64, uint64, error) {
				if i == 2 {
					return free.Load(), disk, nil
				}
				return disk, disk, nil
			}
		}})
		ctx := context.Background()
		key, far := []byte(Key(0)), []byte(Key(Keys-1))
		put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: far, Value: key}}}
		del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: far}}}
		grows := map[string]func(i int) error{
			"a put": func(i int) error { _, err := c.Node(i).KV().Put(ctx, &pb.PutRequest{Key: key}); return err },
			"a txn with a put in the branch that is not taken": func(i int) error {
				_, err := c.Node(i).KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{del}, Failure: []*pb.RequestOp{put}})
				return err
			},
			"a lease": func(i int) error {
				_, err := c.Node(i).Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})
				return err
			},
		}
		every := func(want error) error {
			for i := 1; i <= 3; i++ {
				for what, do := range grows {
					if err := do(i); !errors.Is(err, want) {
						return fmt.Errorf("%s at node %d: %v, want %v", what, i, err, want)
					}
				}
			}
			return nil
		}
		c.Eventually(10*time.Second, "all is well", func() error { return every(nil) })

		free.Store(disk / 1000)
		c.Eventually(10*time.Second, "what adds data is refused", func() error { return every(rpctypes.ErrGRPCNoSpace) })
		for i := 1; i <= 3; i++ {
			_, err := c.Node(i).KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{del}})
			c.must(err)
			_, err = c.Node(i).KV().DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key, RangeEnd: far})
			c.must(err)
			_, err = c.Node(i).KV().Range(ctx, &pb.RangeRequest{Key: key})
			c.must(err)
		}
		free.Store(disk)
		c.Eventually(10*time.Second, "there is room again", func() error { return every(nil) })
	})
}

// TestBurstStopsWithinReserve: an idle node that is almost full gets puts that would take its reserve between two reports.
// It has to reject them in time, because it would stop if its WAL could not be written.
func TestBurstStopsWithinReserve(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const disk, reserve, valueBytes = 256 << 20, 256 << 20 / 20, 500 << 10
		var free atomic.Int64
		free.Store(reserve + 4<<20)
		c := New(t, Options{Seed: 1, Nodes: 1, Sync: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.DiskFree = func() (uint64, uint64, error) { return uint64(max(free.Load(), 0)), disk, nil }
		}})
		time.Sleep(10 * time.Second)
		put := &pb.PutRequest{Key: []byte(Key(0)), Value: make([]byte, valueBytes)}
		for free.Load() > reserve/2 {
			_, err := c.Node(1).KV().Put(context.Background(), put)
			if errors.Is(err, rpctypes.ErrGRPCNoSpace) && free.Load() < reserve+1<<20 {
				return
			}
			c.must(err)
			free.Add(-valueBytes)
			time.Sleep(time.Millisecond)
		}
		t.Error("puts have taken half of the reserve")
	})
}

// TestFullDiskOutlivesFailover: the placement leader dies, and its successor does not know yet which nodes
// are full. Meanwhile the other nodes must not regard them as empty.
func TestFullDiskOutlivesFailover(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const disk = 100 << 30
		c := New(t, Options{Seed: 1, Configure: func(i int, cfg *node.Config) {
			cfg.DiskFree = func() (uint64, uint64, error) {
				if i == 2 {
					return disk / 1000, disk, nil
				}
				return disk, disk, nil
			}
		}})
		put := func() error {
			_, err := c.Node(3).KV().Put(context.Background(), &pb.PutRequest{Key: []byte(Key(0))})
			return err
		}
		c.Eventually(10*time.Second, "a put is refused", func() error {
			if err := put(); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				return fmt.Errorf("put: %v", err)
			}
			return nil
		})
		if c.Node(3).Process().Sequencer() != c.Node(1).id {
			t.Fatal("node 1 does not lead the placement group")
		}
		c.Kill(1)
		for began := time.Now(); time.Since(began) < 20*time.Second; time.Sleep(100 * time.Millisecond) {
			if put() == nil {
				t.Fatalf("a put was taken %v after the failure", time.Since(began))
			}
		}
	})
}

// TestMovedFromFullDisk: a range gets a new replica in place of the one on a full node. Then it accepts data
// again. This also holds for requests through nodes that have no replica of it and were not told of the move.
func TestMovedFromFullDisk(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const disk = 100 << 30
		c := New(t, Options{Seed: 1, Nodes: 5, Configure: func(i int, cfg *node.Config) {
			// The test itself moves the replica.
			cfg.Balance.Paused = map[string]bool{"finish": true, "replicas": true, "repair": true}
			cfg.DiskFree = func() (uint64, uint64, error) {
				if i == 2 {
					return disk / 1000, disk, nil
				}
				return disk, disk, nil
			}
		}})
		ctx, key := context.Background(), []byte(Key(0))
		every := func(want error) error {
			for i := 1; i <= 5; i++ {
				if _, err := c.Node(i).KV().Put(ctx, &pb.PutRequest{Key: key}); !errors.Is(err, want) {
					return fmt.Errorf("a put at node %d: %v, want %v", i, err, want)
				}
			}
			return nil
		}
		c.Eventually(10*time.Second, "puts are refused", func() error { return every(rpctypes.ErrGRPCNoSpace) })
		moveReplica(c, 1, Key(0), 2, 4)
		c.Eventually(time.Minute, "puts are taken", func() error { return every(nil) })
	})
}

// TestFullNodeIsEvacuated: another program fills the disk of the sequencer's node. Its leaders and replicas leave,
// and all ranges take writes again. The replicas return when the disk has space.
func TestFullNodeIsEvacuated(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const disk = 100 << 30
		var free atomic.Uint64
		free.Store(disk)
		c := New(t, Options{Seed: 1, Nodes: 5, Replicas: 3, Configure: func(i int, cfg *node.Config) {
			cfg.DiskFree = func() (uint64, uint64, error) {
				if i == 1 {
					return free.Load(), disk, nil
				}
				return disk, disk, nil
			}
		}})
		holds := func(want bool) error {
			has := false
			err := c.eachRange(2, func(d *ids.Descriptor) error {
				_, on := d.On(c.Node(1).id)
				has = has || on && d.ID != ids.PlacementRange
				return nil
			})
			if err == nil && has != want {
				err = fmt.Errorf("node 1 has replicas: %v", has)
			}
			return err
		}
		c.must(holds(true))
		free.Store(disk / 1000)
		c.Eventually(20*time.Second, "the node is evacuated", func() error { return holds(false) })
		if c.Sequencer() == 1 {
			t.Error("the sequencer is still on the full node")
		}
		for i := 1; i <= 5; i++ {
			for k := range Keys {
				_, err := c.Node(i).KV().Put(t.Context(), &pb.PutRequest{Key: []byte(Key(k))})
				c.must(err)
			}
			_, err := c.Node(i).Lease().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 60})
			c.must(err)
		}
		free.Store(disk)
		c.Eventually(20*time.Second, "replicas return", func() error { return holds(true) })
	})
}

// TestRestartsPlanNoStep: ranges of compressible values are at rest, and stay so through a rolling restart. Their
// reported size does not change either.
func TestRestartsPlanNoStep(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const keys, value = 400, 4000
		c := New(t, Options{Seed: 1, Nodes: 4, Replicas: 3, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.SplitBytes, cfg.Balance.MergeAfter, cfg.Balance.MoveAgainAfter = 256<<10, time.Second, time.Second
		}})
		for k := range keys {
			_, err := c.Node(1).KV().Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "k%04d", k), Value: make([]byte, value)})
			c.must(err)
		}
		time.Sleep(time.Minute)
		state := func() (ranges int, generations, bytes uint64) {
			list, err := c.Node(2).Process().Admin().RangeList(t.Context(), &pontoonpb.RangeListRequest{})
			c.must(err)
			for _, r := range list.Ranges {
				generations, bytes = generations+r.Range.Generation, bytes+r.SizeBytes
			}
			return len(list.Ranges), generations, bytes
		}
		ranges, generations, bytes := state()
		if ranges < 8 || bytes < keys*value || bytes > keys*(value+50) {
			t.Fatalf("%d ranges have %d bytes", ranges, bytes)
		}
		for i := 1; i <= 4; i++ {
			c.Kill(i)
			time.Sleep(5 * time.Second)
			c.Restart(i)
			c.AwaitReady(time.Minute)
			time.Sleep(15 * time.Second)
		}
		if r, g, b := state(); r != ranges || g != generations || b != bytes {
			t.Errorf("%d ranges with %d bytes at generation %d became %d with %d at %d", ranges, bytes, generations, r, b, g)
		}
	})
}

// TestRoomAfterDeletion: all nodes have reached their quota. After a deletion and a compaction there is space
// again, although no other write would cause the engine to free it.
func TestRoomAfterDeletion(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Configure: func(_ int, cfg *node.Config) { cfg.QuotaBytes = 4 << 20 }})
		ctx, random := context.Background(), rand.NewChaCha8([32]byte{})
		first, end := []byte(Key(0)), []byte(Key(1))
		c.Eventually(time.Minute, "the quota is reached", func() error {
			value := make([]byte, 64<<10)
			_, _ = random.Read(value) // never fails
			_, err := c.Node(1).KV().Put(ctx, &pb.PutRequest{Key: slices.Concat(first, value[:8]), Value: value})
			if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				return nil
			}
			return fmt.Errorf("there is room: %v", err)
		})
		r, err := c.Node(1).KV().DeleteRange(ctx, &pb.DeleteRangeRequest{Key: first, RangeEnd: end})
		c.must(err)
		_, err = c.Node(1).KV().Compact(ctx, &pb.CompactionRequest{Revision: r.Header.Revision})
		c.must(err)
		c.Eventually(10*time.Minute, "there is room again", func() error {
			_, err := c.Node(1).KV().Put(ctx, &pb.PutRequest{Key: first})
			return err
		})
	})
}

// TestQuotaOvershoot writes the whole quota every second. The node must notice promptly that it is full.
func TestQuotaOvershoot(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const limit = 8 << 20
		c := New(t, Options{Seed: 1, Nodes: 1, Configure: func(_ int, cfg *node.Config) { cfg.QuotaBytes = limit }})
		random, value := rand.NewChaCha8([32]byte{}), make([]byte, limit/100)
		for i := range 200 {
			_, _ = random.Read(value)
			_, err := c.Node(1).KV().Put(t.Context(), &pb.PutRequest{Key: fmt.Append(nil, "k", i), Value: slices.Clone(value)})
			if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				if i < 80 || i > 106 {
					t.Errorf("writes were rejected at %d%% of the quota", i)
				}
				return
			}
			c.must(err)
			time.Sleep(10 * time.Millisecond)
		}
		t.Error("the node accepted twice its quota")
	})
}
