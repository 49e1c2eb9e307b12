package sim

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A node that was removed during a partition knows neither of its removal nor of a later fence. If it acknowledged a
// write after its return, the cut would have lost that write.
func TestRemovedNodeWritesNothingBehindFence(t *testing.T) {
	for name, restart := range map[string]bool{"running": false, "restarted": true} {
		t.Run(name, func(t *testing.T) { bubble(t, func(t *testing.T) { removedNodeReturns(t, restart) }) })
	}
}

// A node that is removed while it is connected may finish its requests, but it does not know of a later fence.
func TestFenceEndsDrainOfRemovedNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		ports := &clientPorts{byNode: map[int]clientPort{}}
		t.Cleanup(ports.close)
		c := New(t, Options{Seed: 1, Configure: ports.listen})
		removed := c.Join()
		c.AwaitReady(time.Minute)
		c.SetState(1, removed, pontoonpb.NodeState_NODE_DRAINING)
		c.Eventually(2*time.Minute, "settled", func() error { return c.Settled(1, 3) })
		put := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return errorOf(endpoint{c.Node(removed), ports}.kv().Put(ctx, &pb.PutRequest{Key: []byte(Key(0))}))
		}
		c.SetState(1, removed, pontoonpb.NodeState_NODE_GONE)
		time.Sleep(500 * time.Millisecond)
		c.must(put())
		c.must(errorOf(endpoint{c.Node(1), ports}.admin().SettingPut(t.Context(), fenceOf("1", Key(0)))))
		if put() == nil {
			t.Error("the removed node acknowledges a put behind the fence")
		}
		c.Kill(removed)
	})
}

func removedNodeReturns(t *testing.T, restart bool) {
	ports := &clientPorts{byNode: map[int]clientPort{}}
	t.Cleanup(ports.close)
	c := New(t, Options{Seed: 1, Nodes: 6, Splits: 4, Configure: ports.listen})
	c.holdLeaders()
	removed := c.Join() // peers remember the removal of an initial member anyway
	c.AwaitReady(time.Minute)
	c.SetState(1, removed, pontoonpb.NodeState_NODE_DRAINING)
	c.Eventually(2*time.Minute, "settled", func() error { return c.Settled(1, 3) })
	key, id, leader := c.replicaWithoutCatalog(removed)
	put := func() (*pb.PutResponse, error) {
		c.Transfer(id, leader)
		time.Sleep(3 * time.Second)
		if c.Leader(id) != leader {
			t.Fatalf("node %d does not lead range %d", leader, id)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		return endpoint{c.Node(removed), ports}.kv().Put(ctx, &pb.PutRequest{Key: []byte(key)})
	}
	c.must(errorOf(put()))

	c.Partition([]int{removed})
	time.Sleep(noticed)
	c.SetState(1, removed, pontoonpb.NodeState_NODE_GONE)
	c.must(errorOf(endpoint{c.Node(1), ports}.admin().SettingPut(t.Context(), fenceOf("1", key))))
	if restart {
		c.PowerOff(leader)
		c.Restart(leader)
		time.Sleep(noticed)
	}
	c.Mend(removed, leader)
	c.Mend(leader, removed)
	if resp, err := put(); err == nil {
		t.Errorf("the removed node acknowledges a put behind the fence, at revision %d", resp.Header.Revision)
	}

	c.HealNetwork()
	time.Sleep(noticed)
	if err := c.Node(removed).ended(); !errors.Is(err, node.ErrRemoved) {
		t.Errorf("the node has not ended as removed: %v", err)
	}
	c.Kill(removed)
}

// replicaWithoutCatalog finds a voter on a node without a placement replica, which cannot check its peers against the
// catalog. Its range has no replica on the node except.
func (c *Cluster) replicaWithoutCatalog(except int) (key string, id ids.RangeID, holder int) {
	var placement []int
	var ranges []*ids.Descriptor
	c.must(c.eachRange(1, func(d *ids.Descriptor) error {
		if ranges = append(ranges, d); d.ID == ids.PlacementRange {
			placement = c.votersOf(d)
		}
		return nil
	}))
	for _, d := range ranges {
		voters := c.votersOf(d)
		at := slices.IndexFunc(voters, func(i int) bool { return !slices.Contains(placement, i) })
		for k := range Keys {
			if at >= 0 && !slices.Contains(voters, except) && d.Span.Contains(ids.UserKey([]byte(Key(k)))) {
				return Key(k), d.ID, voters[at]
			}
		}
	}
	c.t.Fatalf("no range has a voter outside the nodes %v", placement)
	return "", 0, 0
}
