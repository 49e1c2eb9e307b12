package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// jointProposer proposes when it gets a ReadState. A range does the same when its leadership had to be proven
// (rangegroup.readState).
type jointProposer struct {
	t        *testing.T
	joint    bool              // a change of replicas was applied in this turn
	proposed bool              // it proposes only once
	mine     map[uint64]string // by the index that Propose returned
	found    map[string]uint64 // by the index at which it was applied
}

func (m *jointProposer) Process(g *Group) bool {
	if g.Status().Role != Leader {
		return true
	}
	if m.mine == nil {
		m.mine = map[uint64]string{}
		add := func(id uint64) *raftpb.ConfChangeSingle {
			return &raftpb.ConfChangeSingle{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: new(id)}
		}
		if _, err := g.ProposeConfChange(&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{add(7), add(8)}}); err != nil {
			m.t.Error(err)
		}
		return true
	}
	if !m.proposed {
		_ = g.ReadIndex("x")
	}
	return !m.proposed
}
func (m *jointProposer) Changed(*Group, Status) {}
func (m *jointProposer) Apply(g *Group, entries []*raftpb.Entry) error {
	for _, e := range entries {
		if e.GetType() != raftpb.EntryNormal {
			cc := new(raftpb.ConfChangeV2)
			if err := proto.Unmarshal(e.GetData(), cc); err != nil {
				return err
			}
			m.joint = !cc.LeaveJoint()
			g.ApplyConfChange(cc)
		} else if len(e.GetData()) > 0 {
			m.found[string(e.GetData())] = e.GetIndex()
		}
	}
	return nil
}
func (m *jointProposer) ReadState(g *Group, _ ReadState) {
	if m.joint && !m.proposed {
		m.proposed = true
		index, err := g.Propose([]byte("a write"))
		if err != nil {
			m.t.Error(err)
		}
		m.mine[index] = "a write"
	}
}
func (m *jointProposer) Restored(*Group, storage.RangeState) error { return nil }
func (m *jointProposer) Appended([]*raftpb.Entry)                  {}
func (m *jointProposer) Quarantined() bool                         { return false }
func (m *jointProposer) Idle() bool                                { return true }

// TestProposeBehindLeaveJoint: the index that Propose returns must be the entry's index. This must also hold
// if raft has just appended the end of a joint configuration itself.
func TestProposeBehindLeaveJoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, simnet.Options{Seed: 1})
		defer c.close()
		s := c.initial(c.ranges[0]+1, 1)
		m := &jointProposer{t: t, found: map[string]uint64{}}
		g, err := c.nodes[0].host.Add(GroupConfig{State: s, StateMachine: m, Campaign: true})
		if err != nil {
			t.Fatal(err)
		}
		g.Schedule()
		time.Sleep(time.Second)
		synctest.Wait()
		for index, data := range m.mine {
			if m.found[data] != index {
				t.Errorf("Propose said index %d for %q, which is at %d", index, data, m.found[data])
			}
		}
		if len(m.mine) != 1 {
			t.Errorf("%d proposals", len(m.mine))
		}
	})
}
