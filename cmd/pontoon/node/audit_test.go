package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// TestAuditLog: the log has the calls of clients, and not those that the node makes for them. A lease that
// was not revoked is recorded when it ends.
func TestAuditLog(t *testing.T) {
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs = mustURL(t, "http://127.0.0.1:0"), mustURL(t, "http://127.0.0.1:0")
	c.ElectionTimeout, c.HeartbeatInterval = 500*time.Millisecond, 50*time.Millisecond // for leases of 1 s
	c.SetInitialClusterFromSelf()
	c.Audit = audit.Writes
	n := start(t, c)
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{n.ClientAddr()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	ctx, conn := t.Context(), cli.ActiveConnection()
	lease, err := cli.Grant(ctx, 1)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cli.Put(ctx, "k", "secret", clientv3.WithLease(lease.ID)); err != nil {
		t.Fatal(err)
	}
	lock, held := &pontoonpb.LockRequest{Name: []byte("l")}, &pontoonpb.LockResponse{}
	if err := conn.Invoke(ctx, "/v3lockpb.Lock/Lock", lock, held); err != nil {
		t.Fatal(err)
	}
	unlock := &pontoonpb.UnlockRequest{Key: held.Key}
	if err := conn.Invoke(ctx, "/v3lockpb.Lock/Unlock", unlock, &pontoonpb.UnlockResponse{}); err != nil {
		t.Fatal(err)
	}
	watch := cli.Watch(ctx, "k", clientv3.WithRev(1), clientv3.WithFilterPut())
	if resp := <-watch; resp.Err() != nil {
		t.Fatal(resp.Err())
	}
	want := "Node/NodeStart map[audit:writes auditReads: auditStdout:false]\n"
	want += fmt.Sprintf("Lease/LeaseGrant map[lease:%x ttl:1]\nKV/Put k\n"+
		"Lock/Lock %s\nLock/Unlock %s\nLeaseExpired map[lease:%x]\n", lease.ID, held.Key, held.Key, lease.ID)
	for range 500 { // the record of the lease goes after its keys
		if text := auditText(t, &c); strings.Count(text, "\n") >= 6 {
			if text != want {
				t.Errorf("the log has\n%swant\n%s", text, want)
			}
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
	t.Errorf("the log has only\n%s", auditText(t, &c))
}

// auditText returns the method and the subject of each line.
func auditText(t *testing.T, c *Config) string {
	t.Helper()
	text, err := os.ReadFile(c.AuditDir() + "/000001.jsonl")
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	if strings.Contains(string(text), "secret") {
		t.Error("the log has a value")
	}
	var out strings.Builder
	for line := range strings.Lines(string(text)) {
		var r audit.Record
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		if r.Method == audit.LeaseExpired && r.User != audit.ClusterUser {
			t.Errorf("a lease has expired by the user %q", r.User)
		}
		if r.Keys != nil {
			fmt.Fprintln(&out, r.Method, r.Keys[0].Key)
		} else {
			fmt.Fprintln(&out, r.Method, r.Request)
		}
	}
	return out.String()
}

// TestSealedLogRejectsAuditedCalls: after the final copy of its audit files, a node serves only what it need not record.
func TestSealedLogRejectsAuditedCalls(t *testing.T) {
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs = mustURL(t, "http://127.0.0.1:0"), mustURL(t, "http://127.0.0.1:0")
	c.SetInitialClusterFromSelf()
	c.Audit = audit.Writes
	n := start(t, c)
	cli := checked(clientv3.New(clientv3.Config{Endpoints: []string{n.ClientAddr()}, Logger: zap.NewNop()}))
	defer cli.Close()
	ctx := t.Context()
	for range 2 { // the second put knows its leader, and takes the fast path
		checked(cli.Put(ctx, "k", "before"))
	}
	checked(n.audit.HandOver(ctx, &pontoonpb.AuditFilesRequest{Final: true}))
	if _, err := cli.Put(ctx, "k", "after"); !errors.Is(err, rpctypes.ErrStopped) {
		t.Errorf("a put: got %v, want %v", err, rpctypes.ErrStopped)
	}
	if _, err := cli.RoleAdd(ctx, "r"); !errors.Is(err, rpctypes.ErrStopped) {
		t.Errorf("a new role: got %v, want %v", err, rpctypes.ErrStopped)
	}
	if got := checked(cli.Get(ctx, "k")).Kvs[0].Value; string(got) != "before" {
		t.Errorf("got the value %q", got)
	}
}
