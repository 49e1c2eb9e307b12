package job

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestFullDiskKeepsPointsBeforeDeletion lets a full backup fall due while no history is held.
func TestFullDiskKeepsPointsBeforeDeletion(t *testing.T) {
	a, err := archive.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{
			a: a, began: time.Now(), leader: 1, full: true,
			settings: map[string][]byte{}, holds: map[uint64]ids.Revision{},
		}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() { c.keeper(1).Run(ctx) })
		c.set(ScheduleSetting("/backups", &Schedule{
			Since: time.Now(), Every: 10 * time.Minute, Full: 10 * time.Minute, HoldMax: time.Hour,
		}))
		time.Sleep(5 * time.Minute)
		c.set(&pontoonpb.SettingRecord{Name: tenancy.DeletionSetting, Value: tenancy.FormatDeletion(c.current())})
		time.Sleep(10 * time.Minute)
		refs, err := a.Backups(t.Context())
		if err != nil || len(refs) != 3 || refs[1].Base == 0 || refs[2].Base != 0 {
			t.Errorf("got the backups %v, want an increment between two full ones (%v)", refs, err)
		}
	})
}
