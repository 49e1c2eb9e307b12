package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestOldDiskRemedies: one old disk is replaced. With two, the ranges lack quorum, and everything leads to salvage.
func TestOldDiskRemedies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		for _, m := range ms {
			m.cfg.FS = vfs.NewCrashableMem()
		}
		startAll(ms)
		time.Sleep(6 * time.Second)
		rollBack := func(m *machine) {
			old := m.cfg.FS.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{})
			if _, err := m.n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			m.stop()
			m.cfg.FS = old
			for range 2 {
				m.start()
				select {
				case err := <-m.n.Err():
					if !errors.Is(err, ErrRolledBack) {
						t.Fatal(err)
					}
				case <-time.After(time.Minute):
					t.Fatalf("%s runs on its old disk", m.cfg.Name)
				}
				m.stop()
			}
			time.Sleep(10 * time.Second)
		}
		expect := func(text, want, wrong string) {
			t.Helper()
			if !strings.Contains(text, want) || strings.Contains(text, wrong) {
				t.Errorf("expected %q, and not %q: %s", want, wrong, text)
			}
		}
		rollBack(ms[2])
		expect(statusText(t, ms[0].n), "etcdctl member remove", "salvage")
		rollBack(ms[1])
		expect(statusText(t, ms[0].n), "pontoon salvage", "range recover")
		_, err := ms[0].n.Recovery().RecoveryPlan(t.Context(), &pontoonpb.RecoveryRequest{})
		expect(fmt.Sprint(err), "pontoon salvage", "member remove")
	})
}
