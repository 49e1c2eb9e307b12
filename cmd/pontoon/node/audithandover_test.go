package node

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// recordOnAll gives each node one audit record.
func (o *operated) recordOnAll() {
	for _, m := range o.ms {
		m.n.audit.Record(audit.Call{
			Time: time.Now(), Method: pb.Auth_RoleAdd_FullMethodName, Request: &pb.AuthRoleAddRequest{Name: m.cfg.Name},
		})
	}
}

// wantAllRecords checks that the cluster has the records of recordOnAll, each of them once.
func (o *operated) wantAllRecords() {
	o.t.Helper()
	resp := checked(o.admin().Audit(o.ctx, &pontoonpb.AuditRequest{Method: "RoleAdd"}))
	if len(resp.Lines) != len(o.ms) {
		o.t.Errorf("got the records %s and the errors %q, want %d records", resp.Lines, resp.Errors, len(o.ms))
	}
}

func (o *operated) awaitRemoval(m *machine) {
	o.t.Helper()
	select {
	case err := <-m.n.Err():
		if !errors.Is(err, ErrRemoved) {
			o.t.Fatal(err)
		}
	case <-time.After(5 * time.Minute):
		o.t.Fatalf("%s is not removed", m.cfg.Name)
	}
	m.stop()
	time.Sleep(3 * time.Second)
}

// TestDecommissionKeepsAuditRecords removes all nodes but one, two at a time, so that files are handed on repeatedly.
func TestDecommissionKeepsAuditRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "aaaaa", nil)
		o.recordOnAll()
		for leaving := range slices.Chunk(o.ms[:4], 2) {
			for _, m := range leaving {
				o.setState(uint64(m.n.ID()), pontoonpb.NodeState_NODE_LEAVING)
			}
			for _, m := range leaving {
				o.awaitRemoval(m)
			}
			o.wantAllRecords()
		}
	})
}

// stuckHandover starts a decommission, and returns once the leader has failed to copy the audit files. No node can
// store them while broken is true for its name.
func stuckHandover(t *testing.T, broken func(name string) bool) (o *operated, leaving *machine) {
	o = operate(t, "aaaa", func(c *Config) {
		c.FS = errorfs.Wrap(c.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWriteAt && strings.Contains(op.Path, "inherited") && broken(c.Name) {
				return errorfs.ErrInjected
			}
			return nil
		}))
	})
	o.recordOnAll()
	leaving = o.ms[1]
	o.setState(uint64(leaving.n.ID()), pontoonpb.NodeState_NODE_LEAVING)
	o.await("the warning", 2*time.Minute, func() bool {
		warnings := checked(o.admin().Overview(o.ctx, &pontoonpb.OverviewRequest{})).Warnings
		return slices.ContainsFunc(warnings, func(p *pontoonpb.Problem) bool { return p.Kind == kindHandover })
	})
	return o, leaving
}

// TestDecommissionAwaitsAuditFiles: the node stays a member for as long as its files cannot be copied, even if it is
// down for a minute.
func TestDecommissionAwaitsAuditFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var repaired atomic.Bool
		o, leaving := stuckHandover(t, func(string) bool { return !repaired.Load() })
		id := uint64(leaving.n.ID())
		_, err := o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: id, State: pontoonpb.NodeState_NODE_GONE})
		if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("removal of the live node: got %v, want a refusal", err)
		}
		leaving.stop()
		o.hold("the node is a member", time.Minute, func() bool { return o.isMember(id) })
		repaired.Store(true)
		leaving.start()
		o.awaitRemoval(leaving)
		o.wantAllRecords()
	})
}

func (o *operated) isMember(id uint64) bool {
	nodes := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).Nodes
	return slices.ContainsFunc(nodes, func(n *pontoonpb.NodeStanding) bool {
		return n.Node.Id == id && n.Node.State != pontoonpb.NodeState_NODE_GONE
	})
}

// TestDecommissionOfStoppedNodeEnds: a node that never returns is removed without its files.
func TestDecommissionOfStoppedNodeEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, leaving := stuckHandover(t, func(string) bool { return true })
		id := uint64(leaving.n.ID())
		leaving.stop()
		o.await("the node is removed", 6*time.Minute, func() bool { return !o.isMember(id) })
	})
}

// TestAnotherLeaderInherits follows the remedy for a leader that cannot store the files.
func TestAnotherLeaderInherits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var working atomic.Value
		o, leaving := stuckHandover(t, func(name string) bool { return working.Load() != name })
		leader := o.machine(uint64(o.node().Sequencer()))
		next := o.ms[slices.IndexFunc(o.ms, func(m *machine) bool { return m != leader && m != leaving })]
		working.Store(next.cfg.Name)
		if err := leader.n.placement.TransferTo(o.ctx, next.n.ID()); err != nil {
			t.Fatal(err)
		}
		o.awaitRemoval(leaving)
		o.wantAllRecords()
	})
}
