package sim

// This file has the steps of wall clocks in TestSwarm.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// prepareClockSteps leaves out auth: after a restart of all nodes, a clock that is ahead looks like downtime, which
// expires tokens.
func prepareClockSteps(s *swarm) {
	s.on["auth"], s.names = false, slices.DeleteFunc(s.names, func(name string) bool { return name == "auth" })
}

// attachClock gives a node its wall clock, and a backup location that does not contradict it.
func (r *swarmRun) attachClock(i int, cfg *node.Config) {
	cfg.WallClock = r.clocks.of(i)
	cfg.Archive = backups.New(localStore{r.store, cfg.WallClock})
}

// stepClocks makes the clock of the node that runs the backups wrong during other faults. No backup may be pruned, and
// the schedule must continue after the clock is corrected.
func (r *swarmRun) stepClocks() {
	defer r.store.healthy.Store(r.store.healthy.Swap(true))
	put := func(s *pontoonpb.SettingRecord) { r.mustPutSetting(s.Name, s.Value) }
	schedule := func() { // also ends the backoff after failures
		const every = 10 * time.Second
		put(job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: every, Full: every, Keep: clockStep / 2, HoldMax: time.Hour}))
	}
	a := backups.New(r.store)
	var before []backups.Ref
	r.expect(repairedWithin, "there are two backups, so that one could be pruned", func(ctx context.Context) (err error) {
		if before, err = a.Backups(ctx); err == nil && len(before) < 2 {
			put(job.RequestSetting(place, &job.Request{ID: r.rng.Uint64(), Full: true}))
			err = fmt.Errorf("the backups are %v", before)
		}
		return err
	})
	schedule()
	wrong := cmp.Or(r.c.Sequencer(), r.anyNode().index)
	for _, skew := range []time.Duration{oneOf(r.rng, clockStep, -clockStep), oneOf(r.rng, clockStep, time.Minute, -time.Minute)} {
		r.c.Logf("the clock of node %d is off by %v", wrong, skew)
		r.clocks.set(wrong, skew)
		r.c.Nemesis(3*time.Second, r.faults)
	}
	r.clocks.set(wrong, 0)
	schedule()
	seen := r.w.seen()
	r.expect(repairedWithin, "a scheduled backup has all writes", func(ctx context.Context) error {
		return checkClockStatus(ctx, r.anyNode(), seen, 0, "")
	})
	if after, err := a.Backups(context.Background()); err != nil || !slices.Equal(before, after[:min(len(before), len(after))]) {
		r.errorf("the backups were %v, and are %v: %v", before, after, err)
	}
	if !r.on["backups"] {
		put(job.ScheduleSetting(place, nil))
	}
}
