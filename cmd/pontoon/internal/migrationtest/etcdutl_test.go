package migrate_test

import (
	"archive/zip"
	"errors"
	"os"
	"testing"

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
