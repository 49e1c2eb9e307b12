package sim

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// panickingStore panics when a piece is read back, which the node that wrote it does.
type panickingStore struct {
	storetest.Memory
	panics atomic.Int64
	fixed  atomic.Bool
}

func (s *panickingStore) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	if strings.HasPrefix(name, "data/") && !s.fixed.Load() {
		s.panics.Add(1)
		panic("a bug in a backup")
	}
	return s.Memory.Get(ctx, name, offset)
}

// TestBackupPanic: nodes that panic while they write pieces keep serving, and release what the pieces took.
func TestBackupPanic(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		s := &panickingStore{}
		a := backups.New(s)
		c := New(t, Options{Seed: seed, Nodes: 2, Configure: func(_ int, cfg *node.Config) { cfg.Archive = a }})
		c.put(1, "k")
		id := uint64(0)
		request := func() {
			id++
			_ = c.set(1, job.RequestSetting(place, &job.Request{ID: id}))
			time.Sleep(time.Second)
		}
		c.Eventually(time.Minute, "more panics than the nodes have room for pieces", func() error {
			if request(); s.panics.Load() <= 8 {
				return errors.New("too few")
			}
			return nil
		})
		c.put(2, "k")
		s.fixed.Store(true)
		c.Eventually(time.Minute, "a backup", func() error {
			request()
			refs, err := a.Backups(t.Context())
			if err == nil && len(refs) == 0 {
				err = errors.New("none")
			}
			return err
		})
	})
}
