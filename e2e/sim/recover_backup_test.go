package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestBackupsAfterRecovery: a schedule continues with a new chain, although it held history that the recovery
// has discarded.
func TestBackupsAfterRecovery(t *testing.T) {
	bubble(t, func(t *testing.T) {
		a := backups.New(&storetest.Memory{})
		c := New(t, Options{Splits: 1, Configure: func(_ int, cfg *node.Config) { cfg.Archive = a }})
		c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{
			Since: time.Now(), Every: 2 * time.Second, Full: time.Hour, HoldMax: time.Hour,
		})))
		firstSince := func(revision int64) (first backups.Ref) {
			c.Eventually(2*time.Minute, "a backup", func() error {
				refs, err := a.Backups(t.Context())
				i := slices.IndexFunc(refs, func(r backups.Ref) bool { return int64(r.Revision) >= revision })
				if i < 0 {
					return fmt.Errorf("none has revision %d: %v, %v", revision, refs, err)
				}
				first = refs[i]
				return nil
			})
			return first
		}
		firstSince(mustPut(t, c, 1, Key(0), "before"))
		time.Sleep(time.Second)
		c.lose(2, 3)
		time.Sleep(noticed)
		report := c.mustRecover(1)
		c.awaitAllServe(noticed)
		if first := firstSince(report.Compacted); first.Base != 0 {
			t.Errorf("the first backup after the recovery is an increment: %+v", first)
		}
		firstSince(mustPut(t, c, 1, Key(0), "after"))
	})
}
