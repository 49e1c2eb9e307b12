package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// TestAuditFollowsGuard: alice gets the root role through another node, and at once gives it up through this one. Neither
// before nor after her call does this node's copy of the users show the role, but the call is still an administrator's.
func TestAuditFollowsGuard(t *testing.T) {
	for method, giveUp := range map[string]func(context.Context, pb.AuthClient) error{
		"Auth/UserRevokeRole": func(ctx context.Context, c pb.AuthClient) error {
			_, err := c.UserRevokeRole(ctx, &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "root"})
			return err
		},
		"Auth/UserDelete": func(ctx context.Context, c pb.AuthClient) error {
			_, err := c.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "alice"})
			return err
		},
	} {
		t.Run(method, func(t *testing.T) {
			g := runGuarded(t, nil)
			g.users.User("alice")
			g.users.Enable()
			g.store.Follow()
			users := pb.NewAuthClient(g.conn)
			login, err := users.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
			if err != nil {
				t.Fatal(err)
			}
			alice := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, login.Token)
			if err := giveUp(alice, users); !audit.IsRefusal(err) {
				t.Fatalf("without the role: got %v, want a denial", err)
			}

			g.users.Must("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"})
			if err := giveUp(alice, users); err != nil {
				t.Fatal(err)
			}
			if got, want := g.administrativeCalls(t), []string{"alice " + method}; !slices.Equal(got, want) {
				t.Errorf("the administrative series has %q, want %q", got, want)
			}
		})
	}
}

// interruptedBackup fails every snapshot with an error that leaves the outcome unknown.
type interruptedBackup struct {
	noBackup
	meanwhile func()
}

func (b interruptedBackup) Snapshot(context.Context, backup.Options, func(*backup.Snapshot) error) error {
	b.meanwhile()
	return rpctypes.ErrGRPCTimeout
}

// takeInterruptedSnapshot requests a snapshot, and calls meanwhile while the node serves it.
func (g *guarded) takeInterruptedSnapshot(ctx context.Context, t *testing.T, meanwhile func()) {
	t.Helper()
	g.node.services.backup = interruptedBackup{meanwhile: meanwhile}
	stream, err := pb.NewMaintenanceClient(g.conn).Snapshot(ctx, &pb.SnapshotRequest{})
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, rpctypes.ErrGRPCTimeout) {
		t.Fatalf("the snapshot ended with %v, want a timeout", err)
	}
}

// TestAuditOfStreamAcrossAuthEnable: a stream that needed no role when it began is administrative, whenever it ends.
func TestAuditOfStreamAcrossAuthEnable(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.Enable() // the node has not heard of it yet
	g.takeInterruptedSnapshot(t.Context(), t, func() { g.store.Follow() })
	if got, want := g.administrativeCalls(t), []string{" Maintenance/Snapshot"}; !slices.Equal(got, want) {
		t.Errorf("the administrative series has %q, want %q", got, want)
	}
}

// TestAuditOfStreams: of two snapshots with an unknown outcome, root's is administrative. The other was never permitted,
// and anyone could repeat it to evict records.
func TestAuditOfStreams(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.Enable()
	g.store.Follow()
	lines := g.audited(t)

	anonymous, abandon := context.WithCancel(t.Context())
	defer abandon()
	snapshot := &pb.Maintenance_ServiceDesc.Streams[0]
	if _, err := g.conn.NewStream(anonymous, snapshot, pb.Maintenance_Snapshot_FullMethodName); err != nil {
		t.Fatal(err)
	}
	// The calls share a connection, so the node has the stream once it has responded to the login.
	login, err := pb.NewAuthClient(g.conn).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "root"})
	if err != nil {
		t.Fatal(err)
	}
	abandon()
	if got := lines.next(); len(got) != 1 || got[0].Outcome != audit.Unknown {
		t.Fatalf("the abandoned stream has left %+v", got)
	}

	root := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, login.Token)
	g.takeInterruptedSnapshot(root, t, func() {})
	if got, want := g.administrativeCalls(t), []string{"root Maintenance/Snapshot"}; !slices.Equal(got, want) {
		t.Errorf("the administrative series has %q, want %q", got, want)
	}
}

// TestAuditOfOperator: an operator's changes stay out of root's series, and end with its budget.
func TestAuditOfOperator(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.User("olga", auth.OperatorRole)
	g.users.Enable()
	g.users.Must("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: auth.OperatorRole})
	g.store.Follow()
	defragment := func(user string) error {
		login, err := pb.NewAuthClient(g.conn).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: user, Password: user})
		if err != nil {
			t.Fatal(err)
		}
		ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, login.Token)
		_, err = pb.NewMaintenanceClient(g.conn).Defragment(ctx, &pb.DefragmentRequest{})
		return err
	}
	if err := defragment("olga"); err != nil {
		t.Fatal(err)
	}

	// The budget refills in real time, so it is used up before each of several attempts.
	exhaust := func(user string) {
		change := audit.Call{Method: pb.Maintenance_Defragment_FullMethodName, User: user, Operator: true}
		for {
			if charged, _ := g.node.deps.Audit.Admit(change); charged == 0 {
				return
			}
		}
	}
	var err error
	for attempt := 0; attempt < 100 && err == nil; attempt++ {
		exhaust("olga")
		err = defragment("olga")
	}
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("beyond the budget: got %v", err)
	}
	exhaust("root")
	if err := defragment("root"); err != nil {
		t.Errorf("root, who also has the operator role: %v", err)
	}
	if got, want := g.administrativeCalls(t), []string{"root Maintenance/Defragment"}; !slices.Equal(got, want) {
		t.Errorf("root's series has %q, want %q", got, want)
	}
}

// TestAuditOfFailingOperator: calls that have changed nothing do not use up the budget, even if their records are large.
func TestAuditOfFailingOperator(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.User("olga", auth.OperatorRole)
	g.users.Enable()
	g.store.Follow()
	login, err := pb.NewAuthClient(g.conn).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "olga", Password: "olga"})
	if err != nil {
		t.Fatal(err)
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, login.Token)
	invalid := &pontoonpb.RangeSplitRequest{Key: make([]byte, 1000), KeepSeconds: -1}
	size, _ := g.node.deps.Audit.Admit(audit.Call{Method: pontoonpb.Admin_RangeSplit_FullMethodName, Request: invalid, Operator: true})
	const twoBudgets = 8 << 20
	for i := range twoBudgets / size {
		if _, err := pontoonpb.NewAdminClient(g.conn).RangeSplit(ctx, invalid); status.Code(err) != codes.InvalidArgument {
			t.Fatalf("call %d: got %v", i, err)
		}
	}
}

// administrativeCalls returns the user and the method of each record in root's series.
func (g *guarded) administrativeCalls(t *testing.T) (calls []string) {
	t.Helper()
	if err := g.node.deps.Audit.Close(); err != nil { // it writes out the records
		t.Fatal(err)
	}
	file, err := g.auditFS.Open("audit/admin/000001.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for lines := json.NewDecoder(file); lines.More(); {
		var record audit.Record
		if err := lines.Decode(&record); err != nil {
			t.Fatal(err)
		}
		calls = append(calls, fmt.Sprint(record.User, " ", record.Method))
	}
	return calls
}
