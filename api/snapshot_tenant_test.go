package api

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestExportDeadline(t *testing.T) {
	for name, c := range map[string]struct {
		pause func(part int) time.Duration
		want  error
	}{
		"at the minimum rate": {func(int) time.Duration { return time.Second }, nil},
		"with hiccups":        {func(i int) time.Duration { return time.Duration(i%50/49) * exportLagMax / 2 }, nil},
		"at half the rate":    {func(int) time.Duration { return 2 * time.Second }, errSlowExport},
		"fast, then stalled":  {func(i int) time.Duration { return time.Duration(i/199) * 2 * exportLagMax }, errSlowExport},
	} {
		synctest.Test(t, func(t *testing.T) {
			parts, blob, done := make(chan exportPart), make([]byte, exportRateMin), make(chan error, 1)
			go func() {
				defer close(parts)
				offer, err := offerParts(t.Context(), parts, 0), error(nil)
				for i := 0; i < 200 && err == nil; i++ {
					err = offer(blob)
				}
				done <- err
			}()
			for i, open := 0, true; open; i++ {
				time.Sleep(c.pause(i))
				_, open = <-parts
			}
			if err := <-done; !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
		})
	}
}

type queuedBackup struct{ noBackup }

func (queuedBackup) Snapshot(ctx context.Context, _ backup.Options, _ func(*backup.Snapshot) error) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestQueuedExportEndsWithItsStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		denied := errors.New("denied")
		if err := sendExport(t.Context(), queuedBackup{}, &pontoonpb.AuthTenant{}, func(int64, []byte) error { return denied }); !errors.Is(err, denied) {
			t.Errorf("got %v, want %v", err, denied)
		}
	})
}
