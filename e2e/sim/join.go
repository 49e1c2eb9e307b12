package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// joinTries bounds the starts of a new node while there are faults. Each waits for half a minute.
const joinTries = 4

// Join starts a new node, which joins the cluster. It returns the node's number, or 0 if it could not join.
// Only one node may join at a time.
func (c *Cluster) Join() int {
	c.t.Helper()
	n := c.newNode(c.Size() + 1)
	for try := 1; ; try++ {
		err := n.boot(false)
		if err == nil {
			break
		}
		c.Logf("node %d does not join: %v", n.index, err)
		if try == joinTries {
			c.t.Errorf("node %d does not join: %v", n.index, err)
			return 0
		}
		time.Sleep(time.Second)
	}
	c.add(n)
	c.Logf("node %d joined as %v", n.index, n.id)
	return n.index
}

// introduce connects a new node to the cluster. Any node that is up can answer it.
func (c *Cluster) introduce(ctx context.Context, addr string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	if req.Identify { // it is about that very address
		return c.door(ctx, addr, req)
	}
	for _, n := range c.staying() {
		if resp, err := n.introduce(ctx, req); err != ErrDown {
			return resp, err
		}
	}
	return nil, errors.New("sim: nobody is up")
}

// door asks the node at an address.
func (c *Cluster) door(ctx context.Context, addr string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	for _, n := range c.all() {
		if n.Up() && "http://"+n.site().socket(n.index) == lookUpHost(addr) {
			return n.introduce(ctx, req)
		}
	}
	return nil, errors.New("sim: connection refused")
}

func (n *Node) introduce(ctx context.Context, req *pontoonpb.IntroduceRequest) (resp *pontoonpb.Introduction, err error) {
	err = n.run(func(p *node.Node) error {
		resp, err = p.Introduce(ctx, req)
		return err
	})
	return resp, err
}

// SetState sets the state that an operator wants for a node. The request goes through another node.
func (c *Cluster) SetState(through, i int, s pontoonpb.NodeState) {
	c.t.Helper()
	if err := c.trySetState(through, i, s); err != nil {
		c.t.Errorf("node %d: %v: %v", i, s, err)
	}
}

func (c *Cluster) trySetState(through, i int, s pontoonpb.NodeState) error {
	n := c.Node(i)
	if !c.Node(through).Up() {
		return ErrDown
	}
	if s >= pontoonpb.NodeState_NODE_LEAVING {
		n.mu.Lock()
		n.mayEnd = true // even a request that fails may take effect
		n.mu.Unlock()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	err := c.Node(through).run(func(p *node.Node) error { return p.SetNodeState(ctx, n.id, s) })
	c.Logf("node %d is to be %v: %v", i, s, err)
	return err
}

// Replicas returns the number of replicas on a node, by the directory. It includes the placement group's.
func (c *Cluster) Replicas(through, i int) (n int, err error) {
	err = c.eachRange(through, func(d *ids.Descriptor) error {
		if _, ok := d.On(c.Node(i).id); ok {
			n++
		}
		return nil
	})
	return n, err
}

// Settled returns nil if every range has that many voters and no change is under way.
func (c *Cluster) Settled(through, voters int) error {
	return c.eachRange(through, func(d *ids.Descriptor) error {
		want := voters
		if d.ID == ids.PlacementRange {
			want = min(5, (len(c.staying())-1)/2*2+1)
		}
		if d.Voters() != want || len(d.Replicas) != d.Voters() {
			return fmt.Errorf("%v has the replicas %v, not %d voters", d, d.Replicas, want)
		}
		return nil
	})
}

func (c *Cluster) eachRange(through int, f func(d *ids.Descriptor) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	var ds []*ids.Descriptor
	err := c.Node(through).run(func(p *node.Node) (err error) {
		ds, err = p.Directory(ctx)
		return err
	})
	for _, d := range ds {
		if err == nil {
			err = f(d)
		}
	}
	return err
}
