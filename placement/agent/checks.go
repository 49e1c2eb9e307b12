package agent

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// A node checks the consistency of the ranges that it leads, one at a time, by comparing hashes of their
// replicas. Background hashing is throttled to a tenth of a core, and three replicas take part in each check. So a node
// spends less than a hundredth of a core if it rests for checkRest times the duration of the last check.
const (
	checkEvery = 10 * time.Second
	checkRest  = 30
	// rechecksMax is how often an inconsistent range is checked again without that rest, while some replica has no hash.
	// A replacement has none until it is copied, and the rest after a large range would prolong the alarm by hours.
	rechecksMax = 10
)

// runSettings follows the cluster's settings: the alarms, where leaders belong, and the rate of snapshots.
func (a *Agent) runSettings(ctx context.Context) {
	read := a.placement.FollowSettings(overview.CorruptPrefix, rule.SettingPrefix, setting.Balance, setting.Leaders)
	for more := true; more; more = clock.Sleep(ctx, checkEvery/2) {
		attempt, cancel := context.WithTimeout(ctx, checkEvery/2)
		all, err := read(attempt)
		cancel()
		if err == nil {
			a.alarms.setCorrupt(a.deps.CorruptAlarms(all))
			// Errors in the settings are ignored here, because the placement leader reports them.
			raw, choice := all[setting.Balance], all[setting.Leaders]
			set, _ := control.SettingsOf(a.cfg.Balance, raw, choice)
			a.leadership.rules.Store(rule.FromSettings(all))
			a.colocation.Store(colocationMode(&set))
			a.deps.SetSnapshotRate(int64(set.SnapshotRate))
		}
	}
}

// runChecks checks the ranges that this node leads, until the node stops.
func (a *Agent) runChecks(ctx context.Context) {
	tasks.Supervise(ctx, a.log, "replica checks", a.checkRanges)
}

func (a *Agent) checkRanges(ctx context.Context) {
	last, rest, rechecks := ids.RangeID(0), checkEvery, 0
	for clock.Sleep(ctx, rest) {
		rest = checkEvery
		id, ok := a.nextCheck(last)
		if !ok {
			last = 0
			continue
		}
		last = id
		began := time.Now()
		resp, err := a.deps.CheckRange(ctx, id, true)
		rest = max(checkEvery, checkRest*time.Since(began))
		switch {
		case err != nil:
			a.log.Debug("failed to check a range", zap.Uint64("range", uint64(id)), zap.Error(err))
			rest = checkEvery
		case resp.Verdict == pontoonpb.RangeCheckResponse_DIFFERENT:
			// Check it again soon, because the alarm ends when the replicas are equal.
			last, rest, rechecks = id-1, checkEvery, rechecksMax
		case rechecks > 0 && slices.ContainsFunc(resp.Replicas, func(h *pontoonpb.ReplicaHash) bool { return h.Error != "" }):
			last, rest, rechecks = id-1, checkEvery, rechecks-1
		default:
			rechecks = 0
		}
	}
}

// nextCheck returns the range with the least id above last that this node leads.
func (a *Agent) nextCheck(last ids.RangeID) (ids.RangeID, bool) {
	next := slices.DeleteFunc(a.leadership.led(), func(id ids.RangeID) bool { return id <= last })
	if len(next) == 0 {
		return 0, false
	}
	return slices.Min(next), true
}
