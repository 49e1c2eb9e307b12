package node

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/heatlog"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestHeatFile: a node that restarts knows which keys were busy before. If the file is damaged, the node
// starts all the same, and the history begins anew.
func TestHeatFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, ms := time.Now().Unix(), machines(t, 1)
		startAll(ms)
		m := ms[0]
		counted := func() (n uint64) {
			for _, c := range m.n.heat.History.Columns(began, began+3600) {
				for _, b := range c.Buckets {
					n += b.Counts[0]
				}
			}
			return n
		}
		for range 10 {
			if _, err := m.n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("/a/1")}); err != nil {
				t.Fatal(err)
			}
		}
		m.stop()
		startAll(ms)
		if n := counted(); n != 10 {
			t.Errorf("%d writes are known after a restart, want 10", n)
		}
		m.stop()
		path := filepath.Join(m.cfg.DataDir, heatlog.File)
		f, err := m.cfg.FS.Create(path, "")
		if err == nil {
			_, err = f.Write([]byte("pontoon heat 1\nbut not really"))
		}
		if err != nil || f.Close() != nil {
			t.Fatal(err)
		}
		startAll(ms)
		if n := counted(); n != 0 {
			t.Errorf("%d writes are known from a damaged file", n)
		}
	})
}
