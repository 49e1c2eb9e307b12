package node

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestBackupDividesLargeRange has more nodes than replicas, so the backup's coordinator may have no statistics.
func TestBackupDividesLargeRange(t *testing.T) {
	const keys, valueBytes, pieceBytes = 128, 1 << 10, 16 << 10
	threshold.Set("archive.pieceBytes", pieceBytes)
	threshold.Set("rangestats.bucketBytes", 2<<10)
	t.Cleanup(threshold.Reset)
	location := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		nodes, ctx := startNodes(t, 4), t.Context()
		must := func(err error) {
			if t.Helper(); err != nil {
				t.Fatal(err)
			}
		}
		for i := range keys {
			_, err := nodes[0].KV().Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "k%03d", i), Value: make([]byte, valueBytes)})
			must(err)
		}
		request := job.RequestSetting(location, &job.Request{ID: 1})
		must(nodes[0].client.PutSetting(ctx, request.Name, request.Value))
		a, err := archive.Open(location)
		must(err)
		var refs []archive.Ref
		for began := time.Now(); len(refs) == 0; time.Sleep(time.Second) {
			if refs, err = a.Backups(ctx); time.Since(began) > time.Minute {
				t.Fatalf("there is no backup: %v", err)
			}
		}
		m, err := a.Manifest(ctx, refs[0])
		must(err)
		for _, p := range m.Pieces {
			if p.Versions > pieceBytes/valueBytes || len(m.Pieces) > 2*keys*valueBytes/pieceBytes {
				t.Errorf("one of %d pieces has %d versions", len(m.Pieces), p.Versions)
			}
		}
		point, err := a.Point(ctx, ids.UserSpace, 0)
		must(err)
		restored := 0
		must(a.History(ctx, point, ids.UserSpace, point.Floor, func(*kvevent.Event) bool { restored++; return true }))
		if restored != keys {
			t.Errorf("restored %d of %d keys", restored, keys)
		}
	})
}
