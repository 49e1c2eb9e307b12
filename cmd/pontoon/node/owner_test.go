package node

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// TestOwnerNeedsNoPassword: the socket in the data directory is the way back for an operator without the root
// password. It is for the directory's owner alone, and no other address is like it.
func TestOwnerNeedsNoPassword(t *testing.T) {
	t.Run("always", func(t *testing.T) { testOwner(t, "") })
	t.Run("auto", func(t *testing.T) { testOwner(t, OwnerSocketAuto) })
}

func testOwner(t *testing.T, when string) {
	dir, err := os.MkdirTemp("", "owner") // a socket's path must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	free := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes, c.BcryptCost = dir, 1<<20, 1<<20, 4
	c.ListenClientURLs, c.ListenPeerURLs = free, free
	c.OwnerSocket = when
	c.SetInitialClusterFromSelf()
	n := start(t, c)
	socket := filepath.Join(dir, OwnerSocketName)
	if info, err := os.Stat(socket); (err != nil) != (when == OwnerSocketAuto) {
		t.Fatalf("before auth is enabled: %v, %v", info, err)
	}
	connect := func(endpoint string) *clientv3.Client {
		cl, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cl.Close() })
		return cl
	}
	ctx := t.Context()
	owner, other := connect("unix://"+socket), connect(n.ClientAddr())
	for _, step := range []func() error{
		func() error { _, err := other.UserAdd(ctx, "root", "forgotten"); return err },
		func() error { _, err := other.UserGrantRole(ctx, "root", "root"); return err },
		func() error { _, err := other.AuthEnable(ctx); return err },
		func() error { _, err := owner.Put(ctx, "k", "v"); return err },
		func() error { _, err := owner.UserChangePassword(ctx, "root", "new"); return err },
	} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
	}
	if info, err := os.Stat(socket); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("%v, %v", info, err)
	}
	if _, err := other.Get(ctx, "k"); err == nil {
		t.Error("another address serves a client without a password")
	}
	auth := pb.NewAuthClient(other.ActiveConnection())
	if _, err := auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "new"}); err != nil {
		t.Errorf("the new password does not work: %v", err)
	}
	if _, err := owner.AuthDisable(ctx); err != nil {
		t.Fatal(err)
	}
	if _, err := other.Get(ctx, "k"); err != nil {
		t.Errorf("auth is off: %v", err)
	}
}

// TestOwnerRecoversBeforeReady: the only survivor has restarted, so it serves no clients. Its owner can still run a
// recovery, and the socket is gone once the node serves.
func TestOwnerRecoversBeforeReady(t *testing.T) {
	longtest.Skip(t)
	dir, err := os.MkdirTemp("", "owner")
	noError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	ms := machines(t, 3)
	for _, m := range ms {
		m.cfg.HeartbeatInterval, m.cfg.ElectionTimeout = 30*time.Millisecond, 300*time.Millisecond
	}
	m := ms[0]
	m.cfg.FS, m.cfg.DataDir, m.cfg.Headless, m.cfg.OwnerSocket = nil, dir, false, OwnerSocketAuto
	m.cfg.ListenClientURLs = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	startAll(ms)
	for _, m := range ms {
		m.stop()
	}
	m.start()
	socket := filepath.Join(dir, OwnerSocketName)
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	noError(t, err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	recovery, req := pontoonpb.NewRecoveryClient(conn), &pontoonpb.RecoveryRequest{}
	plan, err := recovery.RecoveryPlan(ctx, req)
	noError(t, err)
	soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	if _, err := pb.NewKVClient(conn).Range(soon, &pb.RangeRequest{Key: []byte("k"), Serializable: true}); err == nil {
		t.Error("the node serves keys before it is ready")
	}
	snapshot, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
	noError(t, err)
	if _, err := snapshot.Recv(); err == nil || !strings.Contains(err.Error(), "pontoon salvage") {
		t.Errorf("a snapshot before the node is ready: got %v, want an error with the remedy", err)
	}
	for _, lost := range plan.Lost {
		req.Lost = append(req.Lost, lost.Id)
	}
	_, err = recovery.RangeRecover(ctx, req)
	noError(t, err)
	_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k")})
	noError(t, err)
	for _, err := os.Stat(socket); err == nil; _, err = os.Stat(socket) {
		if !clock.Sleep(ctx, 10*time.Millisecond) {
			t.Fatal("the socket is left, although auth is disabled")
		}
	}
}
