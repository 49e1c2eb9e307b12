package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"go.etcd.io/raft/v3/raftpb"
)

// TestReadOfLastVoter: a leader requests a read index, and becomes the only voter before the other voter has
// answered. It must still get an answer.
func TestReadOfLastVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		leader := c.leader(r)
		group, m := leader.host.Group(r), leader.machines[r]
		other := 3 - uint64(group.replica)
		cc := raftpb.ConfChange{Type: raftpb.ConfChangeRemoveNode.Enum(), NodeId: new(other)}
		step := 0
		synctest.Wait()
		group.sm = &proposer{machine: m, do: func(g *Group) { // no turn is running: the group was quiet
			switch step++; step {
			case 1:
				if _, err := g.ProposeConfChange(cc.AsV2()); err != nil {
					t.Error(err)
				}
			case 2:
				if err := g.ReadIndex("last"); err != nil {
					t.Error(err)
				}
			}
		}}
		group.Schedule()
		time.Sleep(1500 * time.Microsecond) // the other replica has the entry, and its answer is under way
		group.Schedule()
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if n := len(group.log.Conf.GetVoters()); n != 1 {
			t.Fatalf("%d voters are left", n)
		}
		if !m.answered("last") {
			t.Error("no answer in ten seconds")
		}
	})
}
