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

// TestDecommissionAwaitsAuditFiles: the node stays a member for as long as its files cannot be copied.
func TestDecommissionAwaitsAuditFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		o := operate(t, "aaaa", func(c *Config) {
			c.FS = errorfs.Wrap(c.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if broken.Load() && op.Kind == errorfs.OpFileWriteAt && strings.Contains(op.Path, "inherited") {
					return errorfs.ErrInjected
				}
				return nil
			}))
		})
		o.recordOnAll()
		broken.Store(true)
		leaving := o.ms[1]
		id := uint64(leaving.n.ID())
		o.setState(id, pontoonpb.NodeState_NODE_LEAVING)
		o.await("the warning", 2*time.Minute, func() bool {
			warnings := checked(o.admin().Overview(o.ctx, &pontoonpb.OverviewRequest{})).Warnings
			return slices.ContainsFunc(warnings, func(p *pontoonpb.Problem) bool { return p.Kind == kindHandover })
		})
		_, err := o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: id, State: pontoonpb.NodeState_NODE_GONE})
		if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("removal of the live node: got %v, want a refusal", err)
		}
		broken.Store(false)
		o.awaitRemoval(leaving)
		o.wantAllRecords()
	})
}
