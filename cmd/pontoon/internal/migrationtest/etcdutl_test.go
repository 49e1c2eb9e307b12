package migrate_test

import (
	"archive/zip"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/placement/rule"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestRestoredByEtcdutl starts the directories that testdata/make.sh has restored from a snapshot at revision 11.
func TestRestoredByEtcdutl(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]struct {
		revision int64
		history  error
	}{"restored": {11, nil}, "bumped": {1011, rpctypes.ErrGRPCCompacted}} {
		t.Run(name, func(t *testing.T) {
			m := machines(t, 1)[0]
			z, err := zip.OpenReader("testdata/" + name + ".zip")
			check(t, err)
			check(t, os.CopyFS(m.Dir, z), z.Close())
			n := start(t, nil, m)[0]
			if got := read(t, n); len(got.Kvs) != 4 || got.Header.Revision != want.revision || got.Kvs[0].ModRevision != 11 {
				t.Errorf("%v; want 4 keys at revision %d", got, want.revision)
			}
			if _, err := n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("/dir/k1"), Revision: 7}); !errors.Is(err, want.history) {
				t.Errorf("a read at revision 7: %v, want %v", err, want.history)
			}
			leases, err := n.Lease().LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
			if len(leases.GetLeases()) != 1 {
				t.Errorf("leases %v, %v; want one", leases, err)
			}
			put, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("later")})
			if put.GetHeader().GetRevision() <= want.revision {
				t.Errorf("a put: %v, %v", put, err)
			}
		})
	}
}

// TestRestoredRuleExcludesNode starts a directory that etcdutl has restored from a snapshot with a placement rule.
func TestRestoredRuleExcludesNode(t *testing.T) {
	t.Parallel()
	strict := &rule.Rule{Prefix: "key-", Require: []string{"region=eu"}}
	withFallback := &rule.Rule{Prefix: "key-", Require: []string{"region=eu"}, Fallback: true}
	eu, us := map[string]string{"region": "eu"}, map[string]string{"region": "us"}
	for name, tc := range map[string]struct {
		rule    *rule.Rule
		labels  map[string]string
		refusal string
	}{
		"excluded":  {strict, us, "excludes this node"},
		"no labels": {strict, nil, "may exclude this node"},
		"eligible":  {strict, eu, ""},
		"fallback":  {withFallback, us, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ms := machines(t, 1)
			h := history{stored: 3, restored: true, settings: map[string][]byte{tc.rule.Setting(): tc.rule.Value()}}
			h.write(t, ms[0], ms)
			if tc.refusal != "" {
				c := ms[0].config()
				c.Labels = tc.labels
				n, err := launch(t.Context(), c)
				stop(n)
				if err == nil || !strings.Contains(err.Error(), tc.refusal) || migrate.HasData(vfs.Default, c.DataDir) {
					t.Fatalf("got %v, want %q and no data", err, tc.refusal)
				}
			}
			n := start(t, func(c *node.Config) { c.Labels, c.AllowExcludedReplicas = tc.labels, tc.refusal != "" }, ms[0])[0]
			h.verify(t, ms[0], read(t, n))
		})
	}
}
