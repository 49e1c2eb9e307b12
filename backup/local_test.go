package backup

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// quorumless is a cluster whose placement group never answers.
type quorumless struct{ Cluster }

func (quorumless) PutHold(ctx context.Context, _ uint64, _ time.Duration, _ string) (ids.Revision, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

func (quorumless) Confirm(ctx context.Context) (_, _ ids.Revision, _ error) {
	<-ctx.Done()
	return 0, 0, ctx.Err()
}

// TestLocalSnapshot: a node's own replicas are used only without quorum, and only if the caller accepts that.
func TestLocalSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, own := newWorld(1), &Snapshot{}
		take := func(c Cluster, stale bool) (local bool, err error) {
			s, err := New(Config{
				FS: vfs.NewMem(), Dir: "tmp", MemoryBytes: 2000, Cluster: c, Leases: w.listLeases, Members: noMembers, Auth: noUsers, Settings: noSettings,
				Local: func(_ context.Context, _ string, _ func(int64), use func(*Snapshot) error) error { return use(own) },
			})
			if err != nil {
				t.Fatal(err)
			}
			err = s.Snapshot(t.Context(), Options{AllowStale: stale}, func(got *Snapshot) error {
				local = got == own
				return nil
			})
			return local, err
		}
		if local, err := take(w, true); local || err != nil {
			t.Errorf("with quorum: %v, %v", local, err)
		}
		if local, err := take(quorumless{}, true); !local || err != nil {
			t.Errorf("without quorum: %v, %v", local, err)
		}
		if _, err := take(quorumless{}, false); !NoQuorum(err) {
			t.Errorf("without quorum and permission: %v", err)
		}
	})
}
