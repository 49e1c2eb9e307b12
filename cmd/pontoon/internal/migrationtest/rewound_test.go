package migrate_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestAloneWithIdleRange: only the claims prove that an idle range lacks no part of a transaction. With them, a snapshot
// without quorum loses nothing. Without them, a forced cluster starts from before the transaction.
func TestAloneWithIdleRange(t *testing.T) {
	t.Parallel()
	ms, h := machines(t, 3), history{stored: 5}
	for _, m := range ms {
		h.write(t, m, ms)
	}
	nodes := start(t, func(c *node.Config) { c.InitialSplits = [][]byte{key(2), key(4)} }, ms...)
	before := read(t, nodes[0])
	txn := &pb.TxnRequest{}
	for _, k := range [][]byte{key(0), key(3)} {
		put := &pb.PutRequest{Key: k, Value: []byte("transferred")}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	resp, err := nodes[0].KV().Txn(t.Context(), txn)
	check(t, err)
	engine := filepath.Join(ms[0].Dir, "data")
	awaitClaims(t, engine, 3, resp.Header.Revision)

	stop(nodes[1:]...)
	check(t, nodes[0].BackupConfig().Local(t.Context(), t.TempDir(), nil, func(s *backup.Snapshot) error {
		var file strings.Builder
		_, err := s.WriteTo(&file)
		if puts := strings.Count(file.String(), "transferred"); puts != len(txn.Success) || s.Versions < h.stored {
			t.Errorf("the snapshot has %d versions, of which %d are the transaction's", s.Versions, puts)
		}
		return err
	}))
	stop(nodes[0])

	files, err := filepath.Glob(filepath.Join(engine, "CLAIMS-*"))
	check(t, err)
	for _, file := range files {
		check(t, os.Remove(file))
	}
	got := read(t, start(t, func(c *node.Config) { c.ForceNewCluster = true }, ms[0])[0])
	h.verify(t, ms[0], got)
	if got.Header.Revision <= resp.Header.Revision || got.Header.ClusterId != before.Header.ClusterId {
		t.Errorf("the header is %v, after %v", got.Header, resp.Header)
	}
}

// awaitClaims waits until a node has recorded that some ranges are all complete up to a revision.
func awaitClaims(t *testing.T, engine string, ranges int, rev int64) {
	older := func(c claimfile.Claim) bool { return int64(c.Revision) < rev }
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		files, err := claimfile.Read(vfs.Default, engine)
		check(t, err)
		if len(files) > 0 && len(files[0].Claims) == ranges && !slices.ContainsFunc(files[0].Claims, older) {
			return
		}
	}
	t.Fatalf("no claims of revision %d are recorded", rev)
}
