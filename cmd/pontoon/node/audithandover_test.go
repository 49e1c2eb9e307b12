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
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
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
		return slices.ContainsFunc(warnings, func(p *pontoonpb.Problem) bool { return p.Kind == problem.AuditHandover.Name })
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

// TestAnotherNodeInherits: the leader cannot store the files, and neither can the next choice.
func TestAnotherNodeInherits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var working atomic.Value
		o, leaving := stuckHandover(t, func(name string) bool { return working.Load() != name })
		id := uint64(leaving.n.ID())
		leader := o.machine(uint64(o.node().Sequencer()))
		for _, m := range o.ms {
			if m != leader && m != leaving {
				working.Store(m.cfg.Name)
			}
		}
		if copied := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).AuditCopied; len(copied) > 0 {
			t.Errorf("the leader reports copies of %x before it has made one", copied)
		}
		o.awaitRemoval(leaving)
		o.wantAllRecords()
		time.Sleep(audit.SealTime)
		if copied := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).AuditCopied; !slices.Equal(copied, []uint64{id}) {
			t.Errorf("the leader reports copies of %x, want %x", copied, id)
		}
	})
}

// TestDecommissionKeepsLastRecords: the node serves audited calls for as long as it may.
func TestDecommissionKeepsLastRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "aaaa", nil)
		leaving := o.ms[1].n
		o.setState(uint64(leaving.ID()), pontoonpb.NodeState_NODE_LEAVING)
		served := 0
		for began := time.Now(); len(leaving.Err()) == 0; time.Sleep(50 * time.Millisecond) {
			if time.Since(began) > 5*time.Minute {
				t.Fatal("the node is not removed")
			}
			if leaving.audit.Enter() {
				leaving.audit.Record(audit.Call{Time: time.Now(), Method: pb.Auth_RoleAdd_FullMethodName, Request: &pb.AuthRoleAddRequest{}})
				leaving.audit.Leave()
				served++
			}
		}
		o.awaitRemoval(o.ms[1])
		resp := checked(o.admin().Audit(o.ctx, &pontoonpb.AuditRequest{Method: "RoleAdd", Limit: 10_000}))
		if len(resp.Lines) != served || served == 0 {
			t.Errorf("got %d records and the errors %q, want %d records", len(resp.Lines), resp.Errors, served)
		}
	})
}

// TestSlowFinalCopyIsNotConfirmed: the seal expires during the copy, so the node serves calls whose records stay behind.
func TestSlowFinalCopyIsNotConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "aaaa", func(c *Config) {
			c.FS = errorfs.Wrap(c.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileWriteAt && strings.Contains(op.Path, "inherited") {
					time.Sleep(audit.SealTime)
				}
				return nil
			}))
		})
		leaving := o.ms[1].n
		o.setState(uint64(leaving.ID()), pontoonpb.NodeState_NODE_LEAVING)
		o.await("the node is removed", 5*time.Minute, func() bool {
			leaving.audit.Record(audit.Call{Time: time.Now(), Method: pb.Auth_RoleAdd_FullMethodName, Request: &pb.AuthRoleAddRequest{}})
			return len(leaving.Err()) > 0
		})
		if copied := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).AuditCopied; len(copied) > 0 {
			t.Errorf("the leader reports complete copies of %x", copied)
		}
		o.awaitRemoval(o.ms[1])
	})
}

// sealedNode decommissions a node whose final copy takes some seconds, and returns it once it rejects audited calls.
func sealedNode(t *testing.T) (*operated, *Node) {
	o := operate(t, "aaaa", func(c *Config) {
		c.FS = errorfs.Wrap(c.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWriteAt && strings.Contains(op.Path, "inherited") {
				time.Sleep(audit.SealTime / 3)
			}
			return nil
		}))
	})
	leaving := o.ms[1].n
	o.setState(uint64(leaving.ID()), pontoonpb.NodeState_NODE_LEAVING)
	o.await("the node is sealed", 5*time.Minute, func() bool { return !serveAudited(leaving, pb.Auth_UserAdd_FullMethodName) })
	return o, leaving
}

// serveAudited records a call, unless the node would reject it.
func serveAudited(n *Node, method string) bool {
	if !n.audit.Enter() {
		return false
	}
	defer n.audit.Leave()
	n.audit.Record(audit.Call{Time: time.Now(), Method: method, Request: &pb.AuthRoleAddRequest{}})
	return true
}

// TestUndrainEndsSeal cancels a decommission during the final copy, and begins another one before that copy ends.
func TestUndrainEndsSeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, leaving := sealedNode(t)
		id := uint64(leaving.ID())
		if (clusterView{leaving}).InService(o.ctx) == nil {
			t.Error("the node is ready while it rejects requests")
		}
		if verdict := checked(o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: id})); !verdict.CancelsDecommission {
			t.Errorf("the verdict on the undrain is %v, which does not mention the decommission", verdict)
		}
		o.await("the node serves again", time.Second, func() bool { return serveAudited(leaving, pb.Auth_RoleAdd_FullMethodName) })
		if err := (clusterView{leaving}).InService(o.ctx); err != nil {
			t.Errorf("the node serves, but is not ready: %v", err)
		}
		if err := leaving.SetNodeState(o.ctx, leaving.ID(), pontoonpb.NodeState_NODE_LEAVING); err != nil {
			t.Fatal(err)
		}
		o.awaitRemoval(o.ms[1])
		if resp := checked(o.admin().Audit(o.ctx, &pontoonpb.AuditRequest{Method: "RoleAdd"})); len(resp.Lines) != 1 {
			t.Errorf("got the records %q, want that of the call between the decommissions", resp.Lines)
		}
	})
}
