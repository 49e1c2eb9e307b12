package node

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// startNodes runs a cluster of n nodes in a synctest bubble.
func startNodes(t *testing.T, n int) []*Node {
	t.Helper()
	nodes, _ := startNetwork(t, n)
	return nodes
}

// startNetwork is startNodes for a test that breaks connections.
func startNetwork(t *testing.T, n int) ([]*Node, *simnet.Network) {
	t.Helper()
	net := simnet.New(simnet.Options{Seed: 1, Delay: time.Millisecond, LivenessTimeout: time.Second})
	var nodes []*Node
	for i := 1; i <= n; i++ {
		c := cluster(t, n, i, "m")
		c.FS, c.Headless, c.CacheBytes, c.MemTableBytes, c.Workers = vfs.NewMem(), true, 1<<20, 1<<20, 2
		c.Transport = func(p TransportParams) (PeerTransport, error) {
			return net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID), simnet.WithCheckPeer(p.CheckPeer), simnet.WithOnRejected(p.OnRejected)), nil
		}
		c.Clock = clock.NewVirtual(1, time.Hour)
		n, err := New(*c)
		if err != nil {
			t.Fatal(err)
		}
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		if err := n.Start(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		for _, n := range nodes {
			if err := n.Close(); err != nil {
				t.Error(err)
			}
		}
		net.Close()
		time.Sleep(10 * time.Second) // memberlist's Close does not wait for probes that are under way
	})
	for _, n := range nodes {
		<-n.Ready()
	}
	return nodes, net
}

// damage writes a value directly into one node's engine, without the log.
func damage(t *testing.T, n *Node, key string) {
	t.Helper()
	w := storage.NewWriteSet()
	defer w.Release()
	w.PutVersion(ids.UserKey([]byte(key)), &storage.Version{Mod: 5, Create: 5, Version: 1, Value: []byte("a bit flipped")})
	b := n.data.NewBatch()
	defer b.Close()
	if err := b.ApplyWrites(w.Bytes()); err != nil {
		t.Fatal(err)
	}
	if err := b.Commit(false); err != nil {
		t.Fatal(err)
	}
}

// TestCheckFindsDamage puts a difference into the engine of a leader, and into that of a follower. The
// background check finds it, names the damaged replica, and has it replaced. Then the alarm ends.
func TestCheckFindsDamage(t *testing.T) {
	for _, leads := range []bool{false, true} {
		t.Run(fmt.Sprintf("leader %v", leads), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { findDamage(t, leads) })
		})
	}
}

func findDamage(t *testing.T, leads bool) {
	nodes := startNodes(t, 3)
	ctx := context.Background()
	for i := range 20 {
		if _, err := nodes[0].KV().Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "a%d", i), Value: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
	d, err := nodes[0].RangeOf(ctx, []byte("a"))
	if err != nil {
		t.Fatal(err)
	}
	if resp, err := nodes[1].CheckRange(ctx, d.ID); err != nil || resp.Verdict != pontoonpb.RangeCheckResponse_SAME {
		t.Fatalf("healthy replicas: %v, %v", resp, err)
	}
	var odd *Node
	for _, n := range nodes {
		if s, ok := n.ranges.Status(d.ID); ok && (s.Leader == n.ID()) == leads {
			odd = n
		}
	}
	was, _ := d.On(odd.ID())
	damage(t, odd, "a7")

	replaced, alarmed := time.Time{}, false
	for end := time.Now().Add(5 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			now, err := nodes[0].RangeOf(ctx, []byte("a"))
			t.Fatalf("after 5 minutes: alarm seen: %v, replaced: %v, alarms now %v, range %v %v, %v", alarmed, !replaced.IsZero(),
				nodes[0].agent.Alarms(), now, now.Replicas, err)
		}
		alarms := nodes[0].agent.Alarms()
		if len(alarms) == 1 && alarms[0].MemberID == uint64(odd.ID()) && alarms[0].Alarm == pb.AlarmType_CORRUPT {
			alarmed = true
		}
		now, err := nodes[0].RangeOf(ctx, []byte("a"))
		if err != nil {
			t.Fatal(err)
		}
		if r, ok := now.On(odd.ID()); replaced.IsZero() && ok && r.Replica != was.Replica && !r.Learner {
			replaced = time.Now()
		}
		if !replaced.IsZero() && alarmed && len(alarms) == 0 {
			break
		}
	}
	for _, n := range nodes {
		resp, err := n.KV().Range(ctx, &pb.RangeRequest{Key: []byte("a7")})
		if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Value) != "x" {
			t.Errorf("node %v reads %v, %v", n.ID(), resp, err)
		}
	}
	if resp, err := nodes[1].CheckRange(ctx, d.ID); err != nil || resp.Verdict != pontoonpb.RangeCheckResponse_SAME {
		t.Errorf("after the repair: %v, %v", resp, err)
	}
}
