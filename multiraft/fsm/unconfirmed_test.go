package fsm

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// simulateUnconfirmed is simulate with groups as version 0.8.0 creates them by default. Such groups must keep working.
func simulateUnconfirmed(t *testing.T, nodes int, members []NodeID, test func(c *cluster, n []*testNode)) {
	simulate(t, nodes, nil, func(c *cluster, n []*testNode) {
		c.unconfirmed = true
		if members != nil {
			c.create(1, members...)
		}
		test(c, n)
	})
}

// CreateGroup is Node.CreateGroup, unless the cluster creates unconfirmed groups. Their replicas start at once.
func (n *testNode) CreateGroup(id GroupID, members []NodeID) error {
	if !n.c.unconfirmed {
		return n.Node.CreateGroup(id, members)
	}
	return n.exclusively(n.ctx, id, func() error {
		if erased, err := n.engine.Tombstone(ids.RangeID(id)); err != nil || erased != 0 {
			return err
		}
		r, f, err := n.prepare(id, members, (*store).create)
		if err == ErrReplicaExists {
			return nil
		} else if err != nil {
			return err
		}
		s := r.initialState(f)
		setOrigin(s.Descriptor, stampOf(s.Descriptor).Origin)
		b := n.engine.NewBatch()
		defer b.Close()
		b.CreateRange(s)
		if err := b.Commit(true); err != nil {
			return err
		}
		return r.start(multiraft.GroupConfig{State: s, Born: true, Campaign: f.Campaign})
	})
}

// TestLateFounderOfUnconfirmedGroup: a member that was down when 0.8.0 created the group calls CreateGroup after its upgrade.
func TestLateFounderOfUnconfirmedGroup(t *testing.T) {
	simulateUnconfirmed(t, 3, nil, func(c *cluster, n []*testNode) {
		c.ok(n[3].Close())
		c.ok(n[1].CreateGroup(1, three))
		c.ok(n[2].CreateGroup(1, three))
		c.write(1, "a")

		c.ok(n[3].open())
		c.ok(n[3].Node.CreateGroup(1, three))
		time.Sleep(time.Minute)
		c.ok(n[1].Close())
		c.write(1, "b") // needs the vote of node 3
		time.Sleep(time.Second)
		c.equal(n[3].journal(1).String(), "ab")
	})
}
