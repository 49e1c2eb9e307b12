package proc

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// TestNamespacesSurviveRestores passes a namespace and a lease's owner through each kind of backup in turn.
func TestNamespacesSurviveRestores(t *testing.T) {
	bin, dir := binary(t), t.TempDir()
	c, ctx := start(t, bin, 1, "--bcrypt-cost=4")
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	says := func(want string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(ctx, bin, args...)
		cmd.Dir, cmd.Env = dir, []string{"ETCDCTL_ENDPOINTS=" + c.Nodes[0].Client, "ETCDCTL_USER=root:secret"}
		if out, err := cmd.CombinedOutput(); err != nil || !bytes.Contains(out, []byte(want)) {
			t.Fatalf("pontoon %v: %v; want %q in:\n%s", args, err, want, out)
		}
	}
	login := func(user string) *clientv3.Client {
		client, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Username: user, Password: "secret", Logger: zap.NewNop()})
		must(nil, err)
		t.Cleanup(func() { _ = client.Close() })
		return client
	}
	anyone, owner := connect(t, c.Nodes[0]), &pontoonpb.LeaseOwner{User: "blue", Namespace: []byte("b\xff")}
	for _, name := range []string{"root", "blue"} {
		must(anyone.UserAdd(ctx, name, "secret"))
		must(anyone.RoleAdd(ctx, name))
		must(anyone.UserGrantRole(ctx, name, name))
	}
	must(anyone.RoleGrantPermission(ctx, "blue", "b", "c", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(anyone.AuthEnable(ctx))
	says("", "tenant", "namespace", "set", "blue", `b\xff`, "--yes")
	lease, err := login("blue").Grant(ctx, 600)
	must(nil, err)
	must(login("blue").Put(ctx, "key", "value", clientv3.WithLease(lease.ID)))
	must(login("root").Put(ctx, "other", "value"))

	restore := func(from string) {
		t.Helper()
		c.Stop()
		c, ctx = start(t, bin, 1, "--import", filepath.Join(dir, from))
		if got, err := login("blue").Get(ctx, "key"); err != nil || got.Count != 1 {
			t.Fatalf("%s: the tenant reads %v: %v", from, got, err)
		}
		list, err := pontoonpb.NewLeaseOwnersClient(login("root").ActiveConnection()).ListOwned(ctx, &pontoonpb.ListOwnedRequest{})
		if err != nil || len(list.Leases) != 1 || !proto.Equal(list.Leases[0].Owner, owner) {
			t.Fatalf("%s: the leases are %v: %v", from, list, err)
		}
	}
	const note = "1 tenant, which etcd would drop"
	says(note, "snapshot", "save", "snapshot.db")
	restore("snapshot.db")

	must(login("root").Compact(ctx, 2)) // otherwise only the backup has a compaction floor
	says("", "backup", "create", filepath.Join(dir, "backups"))
	says("1 key and 1 lease", "snapshot", "save", "live.db", `--namespace=b\xff`)
	says("1 key and 1 lease", "backup", "restore", "backups", "--output=past.db", `--namespace=b\xff`)
	live, _ := os.ReadFile(filepath.Join(dir, "live.db"))
	if past, err := os.ReadFile(filepath.Join(dir, "past.db")); err != nil || !bytes.Equal(live, past) {
		t.Errorf("the tenant's file from the backup differs from the live one: %v", err)
	}
	says("drops 1 tenant", "snapshot", "save", "prefix.db", "--prefix=b")
	restore("backups")
	says(note, "backup", "restore", "backups", "--output=converted.db")
	restore("converted.db")

	for _, rewind := range []string{"false", "true"} {
		must(nil, c.Nodes[0].Stop(time.Minute))
		says(note, "salvage", c.Nodes[0].Dir, "--rewind="+rewind, "--out=rewind-"+rewind)
		restore("rewind-" + rewind)
	}
}
