package api

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestDownloadLimits(t *testing.T) {
	const parts = 200
	always := func(pause time.Duration) func(int) time.Duration {
		return func(int) time.Duration { return pause }
	}
	every50th := func(pause time.Duration) func(int) time.Duration {
		return func(part int) time.Duration {
			if part%50 == 49 {
				return pause
			}
			return 0
		}
	}
	othersWait := func() bool { return true }
	nobodyWaits := func() bool { return false }
	for name, c := range map[string]struct {
		limit slownessLimit
		pause func(part int) time.Duration
		want  error
	}{
		"tenant at the minimum rate":     {limitLag(), always(time.Second), nil},
		"tenant with hiccups":            {limitLag(), every50th(exportLagMax / 2), nil},
		"tenant at half the rate":        {limitLag(), always(2 * time.Second), errSlowExport},
		"tenant fast, then stalled":      {limitLag(), every50th(2 * exportLagMax), errSlowExport},
		"operator slow before another":   {limitStalls(othersWait), always(stallMax - time.Second), nil},
		"operator paused alone":          {limitStalls(nobodyWaits), every50th(time.Hour), nil},
		"operator paused before another": {limitStalls(othersWait), every50th(stallMax + time.Second), errStalledSnapshot},
	} {
		synctest.Test(t, func(t *testing.T) {
			received := 0
			d := download[int]{limit: c.limit, keepAliveEvery: time.Second}
			d.keepAlive = func() int { return -1 }
			d.send = func(part int) error {
				if part != received {
					t.Errorf("%s: got part %d, want %d", name, part, received)
				}
				received++
				time.Sleep(c.pause(part))
				return nil
			}
			err := d.run(t.Context(), func(_ context.Context, offer offerFunc[int]) error {
				for part := range parts {
					if err := offer(part, exportRateMin); err != nil {
						return err
					}
				}
				return nil
			})
			if !errors.Is(err, c.want) || err == nil && received != parts {
				t.Errorf("%s: got %v after %d of %d parts, want %v", name, err, received, parts, c.want)
			}
		})
	}
}

func TestQueuedDownloadEndsWithItsStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		denied := errors.New("denied")
		d := download[int]{limit: limitLag(), keepAliveEvery: time.Second}
		d.keepAlive = func() int { return 0 }
		d.send = func(int) error { return denied }
		err := d.run(t.Context(), func(ctx context.Context, _ offerFunc[int]) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, denied) {
			t.Errorf("got %v, want %v", err, denied)
		}
	})
}
