package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// TestAuditReads: every way to read below an audited prefix leaves one record with the full key, also for a user with a
// namespace. The same calls for a neighboring prefix leave none.
func TestAuditReads(t *testing.T) {
	t.Parallel()
	w := startTenancy(t, nil, func(c *Config) { c.FS, c.AuditReads = nil, []string{"/other/", "t/vault/"} })
	w.move("t/")
	var want []string
	for _, c := range []struct {
		ctx       context.Context
		namespace string
	}{{w.root, "t/"}, {w.tenant, ""}} {
		w.readInAllWays(c.ctx, t, c.namespace+"public")
		w.readInAllWays(c.ctx, t, c.namespace+"vault")
		want = append(want,
			"KV/Range t/vault/k", "KV/Range t/vault/", "KV/RangeStream t/vault/k", "KV/Txn t/vault/k", "KV/Txn t/vault/k",
			"KV/Put t/vault/k", "Lease/LeaseTimeToLive t/vault/k", "Watch/Watch t/vault/k", "Election/Leader t/vault/",
			"Election/Observe t/vault/", "KV/DeleteRange t/vault/k")
	}
	checked(pontoonpb.NewAdminClient(w).Keys(w.root, &pontoonpb.KeysRequest{Prefix: []byte("t/public/")}))
	checked(pontoonpb.NewAdminClient(w).Keys(w.root, &pontoonpb.KeysRequest{Prefix: []byte("t/")}))
	want = append(want, "Admin/Keys t/")

	checked(pontoonpb.NewAdminClient(w).Audit(w.root, &pontoonpb.AuditRequest{})) // it writes out the ring
	_, text, _ := strings.Cut(auditText(t, &w.config), "NamespaceSet t/\n")
	got := strings.Split(strings.TrimSpace(text), "\n")
	got = slices.DeleteFunc(got, func(line string) bool { return strings.HasPrefix(line, "Admin/Audit") })
	if !slices.Equal(got, want) {
		t.Errorf("the log has\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// readInAllWays writes a key below a directory, reads it, and deletes it.
func (w *tenantRig) readInAllWays(ctx context.Context, t *testing.T, directory string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	key := fmt.Appendf(nil, "%s/k", directory)
	leases := pb.NewLeaseClient(w)
	lease := checked(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600})).ID
	checked(w.kv.Put(ctx, &pb.PutRequest{Key: key, Lease: lease}))

	get := &pb.RangeRequest{Key: key}
	checked(w.kv.Range(ctx, get))
	checked(w.kv.Range(ctx, &pb.RangeRequest{Key: []byte(directory + "/"), RangeEnd: []byte(directory + "0"), Serializable: true}))
	stream := checked(w.kv.RangeStream(ctx, get))
	for _, err := stream.Recv(); err != io.EOF; _, err = stream.Recv() {
		if err != nil {
			t.Fatal(err)
		}
	}
	checked(w.kv.Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{{Key: key, TargetUnion: &pb.Compare_Version{}}}}))
	inner := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: get}}}}
	checked(w.kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}}))
	checked(w.kv.Put(ctx, &pb.PutRequest{Key: key, Lease: lease, PrevKv: true}))
	checked(leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease}))
	checked(leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}))
	w.watch(ctx, string(key))

	election := &pontoonpb.LeaderRequest{Name: []byte(directory)}
	if err := w.Invoke(ctx, "/v3electionpb.Election/Leader", election, &pontoonpb.LeaderResponse{}); err != nil {
		t.Fatal(err)
	}
	observer := checked(w.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/v3electionpb.Election/Observe"))
	if err := errors.Join(observer.SendMsg(election), observer.CloseSend(), observer.RecvMsg(&pontoonpb.LeaderResponse{})); err != nil {
		t.Fatal(err)
	}
	checked(w.kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key, PrevKv: true}))
}

// TestAdministrativeRecords: the second series has the changes of root, even if it gives up its role, and nothing of a
// tenant's maintenance.
func TestAdministrativeRecords(t *testing.T) {
	t.Parallel()
	w := startTenancy(t, nil, func(c *Config) { c.FS = nil })
	w.move("t/")
	revision := checked(w.kv.Put(w.tenant, putOf("k"))).Header.Revision
	checked(w.kv.Compact(w.tenant, &pb.CompactionRequest{Revision: revision}))
	checked(pb.NewMaintenanceClient(w).Defragment(w.tenant, &pb.DefragmentRequest{}))
	w.move("")
	users := pb.NewAuthClient(w)
	checked(users.UserGrantRole(w.root, &pb.AuthUserGrantRoleRequest{User: "tenant", Role: "root"}))
	checked(users.UserRevokeRole(w.tenant, &pb.AuthUserRevokeRoleRequest{Name: "tenant", Role: "root"})) // its own role
	checked(pontoonpb.NewAdminClient(w).Audit(w.root, &pontoonpb.AuditRequest{}))

	var got []string
	for line := range bytes.Lines(checked(os.ReadFile(filepath.Join(w.config.AuditDir(), "admin", "000001.jsonl")))) {
		_, method, _ := strings.Cut(string(line), `"method":"`)
		got = append(got, method[:strings.IndexByte(method, '"')])
	}
	want := []string{"Node/NodeStart", "Namespaces/NamespaceSet", "Namespaces/NamespaceRemove", "Auth/UserGrantRole", "Auth/UserRevokeRole"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
