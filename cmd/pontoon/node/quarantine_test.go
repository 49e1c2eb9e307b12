package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestQuarantineLasts: a quarantine passes to the ranges that a replica splits into, and survives a restart. The
// node then has the replicas replaced without another check.
func TestQuarantineLasts(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		ms, ctx := machines(t, 3), t.Context()
		startAll(ms)
		_, err := ms[0].n.KV().Put(ctx, &pb.PutRequest{Key: []byte("z"), Value: []byte("kept")})
		noError(t, err)
		d, err := ms[0].n.RangeOf(ctx, []byte("z"))
		noError(t, err)
		m := ms[2]
		own, _ := d.On(m.n.ID())
		m.n.ranges.Quarantine(d.ID, own.Replica)
		time.Sleep(3 * time.Second)
		_, err = ms[0].n.Split(ctx, []byte("m"))
		noError(t, err)
		time.Sleep(time.Second)
		for _, when := range []string{"after the split", "after the restart"} {
			if got := m.n.ranges.Quarantined(); len(got) != 2 {
				t.Fatalf("%s, these are quarantined: %v", when, got)
			}
			m.stop()
			startAll(ms[2:])
		}
		time.Sleep(3 * quarantineEvery)
		d, err = m.n.RangeOf(ctx, []byte("z"))
		noError(t, err)
		if now, ok := d.On(m.n.ID()); !ok || now.Replica == own.Replica || len(m.n.ranges.Quarantined()) > 0 {
			t.Errorf("the replica is not replaced: %v, with %v quarantined", d, m.n.ranges.Quarantined())
		}
	})
}

// TestQuarantineKeepsQuorum: a quarantined voter stays while the range needs it for a quorum, and no longer.
func TestQuarantineKeepsQuorum(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		ms, ctx := machines(t, 3), t.Context()
		startAll(ms)
		put := func() error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			_, err := ms[0].n.KV().Put(ctx, &pb.PutRequest{Key: []byte("z"), Value: []byte("v")})
			return err
		}
		noError(t, put())
		d, err := ms[0].n.RangeOf(ctx, []byte("z"))
		noError(t, err)
		own, _ := d.On(ms[2].n.ID())
		ms[2].n.ranges.Quarantine(d.ID, own.Replica)
		time.Sleep(3 * time.Second)
		ms[1].stop()
		time.Sleep(8 * time.Second)
		noError(t, put())
		for range 6 {
			time.Sleep(quarantineEvery)
			if err := put(); err != nil {
				s, _ := ms[0].n.ranges.Status(d.ID)
				t.Fatalf("two of three nodes are up: %v; %v", err, s.Descriptor.Replicas)
			}
		}
		startAll(ms[1:2])
		time.Sleep(3 * quarantineEvery)
		if got := ms[2].n.ranges.Quarantined(); len(got) > 0 {
			t.Errorf("all nodes are up, but these are still quarantined: %v", got)
		}
	})
}
