package job

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Config is what a Keeper needs.
type Config struct {
	Node string // this node's name, for error messages
	// Settings reads the cluster's settings linearizably, and PutSetting sets one.
	Settings   func(ctx context.Context) (map[string][]byte, error)
	PutSetting func(ctx context.Context, name string, value []byte) error
	// StaleSettings needs no quorum. It keeps the metrics up to date in an outage, and lets a cluster without backups idle.
	StaleSettings func(ctx context.Context) (map[string][]byte, error)
	// Leads reports whether this node makes the backups. If two nodes believe that, the only harm is duplicate work.
	Leads func() bool
	// Current returns the greatest revision that this node knows.
	Current func() ids.Revision
	// NoSpace reports whether a disk of the cluster is full. Then no history is held.
	NoSpace func() bool
	// Rooms asks the live nodes for their room, and returns what it has when ctx ends.
	Rooms   func(ctx context.Context) Rooms
	Open    func(location string) (*archive.Archive, error)
	Backup  archive.Options // the options that are the same for all locations; its Wall also times the schedules
	Metrics *Metrics
	Logger  *zap.Logger
}

const (
	lookEvery = time.Second
	// clocksWithin is how long a starting node waits to hear the clocks of the others, before it trusts its own.
	clocksWithin = 5 * time.Second
	// placementTimeout ends a call to placement while that has no leader.
	placementTimeout = 5 * time.Second
	// A failed backup is retried after a pause, which doubles from the first value to the second.
	retryFirst = 5 * time.Second
	retryMax   = 5 * time.Minute
	// holdMin is the least time for which history is held without a renewal: the nodes may restart meanwhile.
	holdMin = 10 * time.Minute
	// scheduledMax and requestedMax limit the backups that run at once. Requests have a limit of their own,
	// so that an operator can make a backup however many schedules are stalled.
	scheduledMax = 8
	requestedMax = 4
)

// The reasons for which the keeper cancels a backup.
var (
	errDeposed     = errors.New("this node no longer runs the scheduled backups")
	errUnscheduled = errors.New("the schedule was turned off or moved")
)

// Keeper makes backups while its node leads. Each backup runs on a goroutine of its own, at most one for each
// location, so that a stalled location delays no other.
type Keeper struct {
	cfg     Config
	moments moments
	// locations is keyed by store.Identity, and belongs to Run. A new leader begins without any.
	locations map[string]*location
	wg        sync.WaitGroup
}

// location is what the keeper remembers of a backup location.
type location struct {
	running  *attempt  // nil: none
	began    time.Time // when the last attempt began
	failures int       // consecutive failed attempts
	retry    time.Time // no scheduled attempt begins before this
	since    time.Time // Schedule.Since of the schedule that the failures were counted for
	renewed  time.Time // when the hold was last renewed
	holding  string    // the location, as spelled in its schedule, whose hold is renewed; empty: none
	backlog  backlog
	leftover []uint64 // the latest holds that failed attempts have left for their successors
}

// New makes a keeper.
func New(cfg Config) *Keeper { return &Keeper{cfg: cfg, locations: map[string]*location{}} }

// Run works until ctx ends. It survives panics.
func (k *Keeper) Run(ctx context.Context) {
	defer k.wg.Wait()
	tasks.Supervise(ctx, k.cfg.Logger, "backups", func(ctx context.Context) {
		for began := time.Now(); clock.Rest(ctx, lookEvery); {
			if time.Since(began) >= clocksWithin || k.cfg.Backup.Wall.Read().Agreed {
				k.tick(ctx)
			}
		}
	})
}

// now returns the time for all that is stored. Retries and renewals go by the monotonic clock of time.Now.
func (k *Keeper) now() time.Time { return k.cfg.Backup.Wall.Now() }

func (k *Keeper) tick(ctx context.Context) {
	current := k.cfg.Current() // before the clock is read, so that the revision is never newer than its time
	k.moments.look(k.now(), current)
	// This precedes reading the settings, which therefore include the result of each finished attempt.
	for _, l := range k.locations {
		l.reap()
	}
	if !k.cfg.Leads() {
		k.resign()
		return
	}
	known, _ := readTargets(ctx, k.cfg.StaleSettings)
	if len(known) == 0 {
		return
	}
	for _, aliases := range known {
		k.cfg.Metrics.look(k.now(), aliases[0])
	}
	all, err := readTargets(ctx, k.cfg.Settings)
	if err != nil {
		return // placement has no leader at the moment
	}
	for id := range all {
		if k.locations[id] == nil {
			k.locations[id] = &location{}
		}
	}
	k.measure(ctx, all)
	// At the limit, the location that has waited longest goes first.
	for _, id := range slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return k.locations[a].began.Compare(k.locations[b].began)
	}) {
		k.look(ctx, k.locations[id], all[id])
	}
}

// readTargets returns the aliases of each location, by store.Identity.
func readTargets(ctx context.Context, read func(context.Context) (map[string][]byte, error)) (map[string][]*Target, error) {
	ctx, cancel := context.WithTimeout(ctx, placementTimeout)
	defer cancel()
	settings, err := read(ctx)
	return byIdentity(Targets(settings)), err
}

// reap records the result of an attempt, if it has finished.
func (l *location) reap() {
	if l.running == nil || !l.running.done.Load() {
		return
	}
	if l.running.failed {
		l.retry = time.Now().Add(retry.Backoff{Min: retryFirst, Max: retryMax}.Delay(l.failures))
		l.failures++
		l.noteLeftover(l.running.holds.take())
	} else {
		l.failures, l.retry = 0, time.Time{}
	}
	l.running = nil
}

// resign cancels all backups, which the next leader resumes.
func (k *Keeper) resign() {
	for id, l := range k.locations {
		if l.running != nil {
			l.running.cancel(errDeposed)
		} else {
			delete(k.locations, id)
		}
	}
	k.cfg.Metrics.forget()
}

// look begins a backup if one is due.
func (k *Keeper) look(ctx context.Context, l *location, aliases []*Target) {
	t, now := aliases[0], k.now()
	k.cfg.Metrics.look(now, t)
	k.hold(ctx, l, t, time.Now())
	k.endAttemptHolds(ctx, l)
	if s := t.Schedule; s != nil && !l.since.Equal(s.Since) { // an edited schedule may have fixed the cause of the failures
		l.since, l.failures, l.retry = s.Since, 0, time.Time{}
	}
	if a := l.running; a != nil {
		if a.request == nil && (t.Schedule == nil || t.Location != a.primary.Location) {
			a.cancel(errUnscheduled)
		}
		return
	}
	for _, asked := range aliases {
		if asked.Request != nil && asked.Request.ID != asked.Status.Request {
			k.start(ctx, l, &attempt{primary: t, target: *asked, request: asked.Request})
			return
		}
	}
	if t.Schedule == nil {
		return
	}
	// An inherited schedule is tried at once, so that status tells the operator what it waits for.
	due := t.Status.Error != "" || t.Status.Inherited || walltime.Elapsed(t.Status.Last.Time, now, t.Schedule.Every)
	early := l.backlog.pressing && !k.cfg.NoSpace() // while a node is full, there is no hold to save
	if (due || early) && !time.Now().Before(l.retry) {
		k.start(ctx, l, &attempt{primary: t, target: *t})
	}
}

// start begins an attempt, unless too many of its kind are running.
func (k *Keeper) start(ctx context.Context, l *location, a *attempt) {
	free := scheduledMax
	if a.request != nil {
		free = requestedMax
	}
	for _, other := range k.locations {
		if other.running != nil && (other.running.request == nil) == (a.request == nil) {
			free--
		}
	}
	if free <= 0 {
		return
	}
	a.k, a.log = k, k.cfg.Logger.With(zap.String("archive", a.target.Location))
	ctx, a.cancel = context.WithCancelCause(ctx)
	l.running, l.began = a, time.Now()
	l.backlog.begin()
	a.beganFull = k.cfg.NoSpace()
	k.wg.Go(func() {
		defer a.done.Store(true)
		defer a.cancel(nil)
		if err := tasks.Protect(func() error { a.run(ctx); return nil }); err != nil {
			a.failed = true
			a.log.Error("failed to record a backup", zap.Error(err), tasks.Stack(err))
		}
	})
}

// holdFor is how long history is held for the next backup, without a renewal.
func (k *Keeper) holdFor(t *Target) time.Duration {
	if t.Schedule == nil || k.cfg.NoSpace() {
		return 0
	}
	return max(2*t.Schedule.Every, holdMin)
}

// holdExpired reports whether backups have failed for so long that history is no longer held for them.
// A backup that only seems late, because a clock is or was wrong, keeps its history.
func (k *Keeper) holdExpired(t *Target) bool {
	now, tried := k.cfg.Backup.Wall.Read(), t.Status.Error != "" || t.Status.Running
	return t.Schedule != nil && tried && now.Agreed && !t.misdated(now.Time) && t.Late(now.Time) > t.Schedule.HoldMax
}

// hold renews the hold for the next backup, also while backups run or fail. It ends the hold if the schedule
// has gone, or if history takes the disks' last space.
func (k *Keeper) hold(ctx context.Context, l *location, t *Target, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, placementTimeout)
	defer cancel()
	cluster := k.cfg.Backup.Cluster
	var err error
	d := k.holdFor(t)
	if l.backlog.overdrawn {
		d = 0
	}
	switch {
	case l.holding != "" && (d == 0 || l.holding != t.Location):
		if l.running != nil && t.Schedule == nil {
			return // the running backup may still move the hold
		}
		if err = cluster.EndHold(ctx, holdID(l.holding)); err == nil {
			l.holding, l.renewed = "", time.Time{}
			if d == 0 && t.Schedule != nil {
				k.cfg.Logger.Warn("a node is running out of space, so history is no longer held for the next backup; "+
					"points in time since the last one may be lost", zap.String("archive", t.Location))
			}
		}
	case t.Schedule == nil, now.Sub(l.renewed) < holdMin/4 && (d == 0 || l.holding != ""):
	case d == 0: // an earlier leader may have left a hold
		l.renewed = now
		err = cluster.EndHold(ctx, holdID(t.Location))
	case !k.holdExpired(t):
		l.holding, l.renewed = t.Location, now
		// A location that has never worked has nothing to build on, and must not pin history.
		if !t.Status.Last.Time.IsZero() || !t.Status.Advanced.IsZero() {
			_, err = cluster.PutHold(ctx, holdID(t.Location), d, "the next backup")
		}
	}
	if err != nil && ctx.Err() == nil {
		k.cfg.Logger.Warn("failed to update the hold for the next backup", zap.Error(err))
	}
}
