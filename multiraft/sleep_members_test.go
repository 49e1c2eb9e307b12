package multiraft

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

func (c *sleepyTest) changeConf(typ raftpb.ConfChangeType, id uint64) {
	c.nodes[0].inspect(c.r, func(g *Group, _ *machine) {
		cc := &raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{{Type: typ.Enum(), NodeId: &id}}}
		if _, err := g.ProposeConfChange(cc); err != nil {
			c.t.Error(err)
		}
	})
}

// TestLearnerFindsSleepingLeader: a learner never campaigns, so nothing but its own question wakes the leader.
func TestLearnerFindsSleepingLeader(t *testing.T) {
	for name, fault := range map[string]func(c *sleepyTest){
		"partition before the notice": func(c *sleepyTest) {
			c.nodes[0].awaitTick()
			c.propose(c.r, "x")
			time.Sleep(20 * time.Millisecond)
			c.net.Isolate(3)
			time.Sleep(5 * time.Second)
			c.net.Reconnect(3)
		},
		"restart with a lost question": func(c *sleepyTest) {
			c.propose(c.r, "x")
			time.Sleep(time.Second)
			c.nodes[2].crash()
			rule := dropRule(func(from, _ ids.NodeID, _ []byte) bool { return from == 3 })
			c.drop.Store(&rule)
			c.nodes[2].restart()
			time.Sleep(500 * time.Millisecond)
			c.drop.Store(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
				c.changeConf(raftpb.ConfChangeAddLearnerNode, 3)
				time.Sleep(time.Second)
				c.awaitSleep(time.Second)
				fault(c)
				time.Sleep(time.Minute)
				if !c.converged() || c.asleep() != 3 {
					t.Errorf("learner %+v, leader %+v", c.status(3), c.status(1))
				}
			})
		})
	}
}

// TestRemovedLeaderIsReplaced: the leader applies its own removal a tick after the commit.
func TestRemovedLeaderIsReplaced(t *testing.T) {
	runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
		c.describes = true
		m := c.nodes[0].machines[c.r]
		m.waitAt.Store(c.status(1).Last + 1)
		c.changeConf(raftpb.ConfChangeRemoveNode, 1)
		time.Sleep(150 * time.Millisecond)
		m.waitAt.Store(0)
		c.nodes[0].host.Group(c.r).Schedule()
		time.Sleep(time.Minute)
		if !c.allLed() {
			t.Errorf("no leader: %+v, %+v", c.status(2), c.status(3))
		}
	})
}
