package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Split splits the range of a key at that key. The request goes through a node.
func (c *Cluster) Split(through int, key string) error {
	if !c.Node(through).Up() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return c.Node(through).run(func(p *node.Node) error {
		_, err := p.Split(ctx, []byte(key))
		c.Logf("split at %s: %v", key, err)
		return err
	})
}

// Merge merges the range of a key with its right neighbour. The request goes through a node.
func (c *Cluster) Merge(through int, key string) error {
	if !c.Node(through).Up() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return c.Node(through).run(func(p *node.Node) error {
		d, err := p.Merge(ctx, []byte(key))
		c.Logf("merge at %s: %v, %v", key, d, err)
		if err == nil {
			c.merges.Add(1)
		}
		return err
	})
}

// Align prepares a Merge. It moves the replicas of the right neighbour to the nodes of the key's range. It
// gives up after a while.
func (c *Cluster) Align(through int, key string) {
	for end := time.Now().Add(moveWithin); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		done, what := true, "connect"
		err := c.Node(through).run(func(p *node.Node) (err error) {
			done, what, err = c.alignStep(p, key)
			return err
		})
		c.Logf("align at %s: %s: %v", key, what, err)
		if done {
			return
		}
	}
}

func (c *Cluster) alignStep(p *node.Node, key string) (done bool, what string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	left, err := p.RangeOf(ctx, []byte(key))
	if err != nil || bytes.Equal(left.Span.End, ids.UserSpace.End) {
		return err == nil, "look", err
	}
	at := left.Span.End[1:] // the etcd key
	right, err := p.RangeOf(ctx, at)
	if err != nil {
		return false, "look", err
	}
	var missing, learner, spare ids.NodeID
	for _, r := range left.Replicas {
		if _, has := right.On(r.Node); !has && !r.Learner && !r.Leaving {
			missing = r.Node
		}
	}
	for _, r := range right.Replicas {
		_, wanted := left.On(r.Node)
		switch {
		case r.Leaving:
			return false, "leaving", nil
		case r.Learner:
			learner = r.Node
		case !wanted:
			spare = r.Node
		}
	}
	req := &pontoonpb.ChangeReplicasRequest{}
	switch {
	case learner != 0 && spare != 0:
		req.Promote, req.Remove = []uint64{uint64(learner)}, []uint64{uint64(spare)}
	case learner != 0:
		req.Remove = []uint64{uint64(learner)}
	case missing != 0:
		req.Add = uint64(missing)
	default:
		return true, "aligned", nil
	}
	// A leader cannot remove itself.
	if l := c.Leader(right.ID); spare != 0 && l != 0 && c.Node(l).id == spare {
		for i := 1; i <= c.Size(); i++ {
			if r, has := right.On(c.Node(i).id); has && !r.Learner && i != l {
				c.Transfer(right.ID, i)
				break
			}
		}
	}
	_, err = p.ChangeReplicas(ctx, at, req)
	return false, fmt.Sprintf("%v in %v", req, right), err
}

// moveWithin is the timeout of a Move. Nodes may die meanwhile.
const moveWithin = 10 * time.Second

// Move replaces a replica of a key's range by one on a node that has none. The seed selects both. It
// continues an earlier incomplete move, and gives up after a while.
func (c *Cluster) Move(through int, key string, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 0))
	end := time.Now().Add(moveWithin)
	for time.Now().Before(end) {
		done, what := true, "connect"
		err := c.Node(through).run(func(p *node.Node) (err error) {
			done, what, err = c.moveStep(p, key, rng)
			return err
		})
		c.Logf("move %s: %s: %v", key, what, err)
		if done {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// moveStep takes the next step of a move. The range's descriptor shows which one it is.
func (c *Cluster) moveStep(p *node.Node, key string, rng *rand.Rand) (done bool, what string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	d, err := p.RangeOf(ctx, []byte(key))
	if err != nil {
		return false, "look", err
	}
	req := &pontoonpb.ChangeReplicasRequest{}
	var learner, old ids.NodeID
	for _, r := range d.Replicas {
		switch {
		case r.Leaving:
			return false, "leaving", nil
		case r.Learner:
			learner = r.Node
		case int(rng.Uint64()%3) == 0 || old == 0:
			old = r.Node
		}
	}
	if learner != 0 {
		req.Promote, req.Remove = []uint64{uint64(learner)}, []uint64{uint64(old)}
		what = fmt.Sprintf("%v for %v in %v", learner, old, d)
	} else {
		var free []ids.NodeID
		for _, n := range c.staying() {
			if _, has := d.On(n.id); !has {
				free = append(free, n.id)
			}
		}
		if len(free) == 0 {
			return true, "nowhere to go", nil
		}
		req.Add = uint64(free[rng.IntN(len(free))])
		what = fmt.Sprintf("add %v to %v", ids.NodeID(req.Add), d)
	}
	_, err = p.ChangeReplicas(ctx, []byte(key), req)
	return err == nil && learner != 0, what, err
}
