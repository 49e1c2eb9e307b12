package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"go.uber.org/zap"
)

const (
	// progressTimeout is how long a backup may finish no piece before it fails. Stores notice their own
	// stalls much sooner; this catches all other causes, and leaves time for a piece of 256 MiB on a slow link.
	progressTimeout = 30 * time.Minute
	// pruneEvery is the time between two prunes of an archive.
	pruneEvery = 6 * time.Hour
	// pruneTimeout limits for how long pruning delays the next backup. The next prune does the rest.
	pruneTimeout = 10 * time.Minute
)

var errNoProgress = fmt.Errorf("the backup has made no progress for %v", progressTimeout)

var errNoAgreedTime = errors.New("no majority of the nodes agrees on the time: " +
	"synchronize their clocks, and start those that are down")

// attempt is one try to make a backup.
type attempt struct {
	k       *Keeper
	log     *zap.Logger
	primary *Target  // the alias that has the schedule and the hold; read-only
	target  Target   // the alias whose status is written; belongs to run
	request *Request // nil: the backup is scheduled
	cancel  context.CancelCauseFunc

	beganFull bool // a node was full when the attempt began

	progress atomic.Pointer[archive.Progress] // nil: none was reported
	lost     atomic.Pointer[Loss]             // nil: Status.Lost stays as it is
	holds    holdSet                          // those that the backup has put
	failed   bool                             // valid once done is set
	done     atomic.Bool
}

// run makes a backup and records how it went.
func (a *attempt) run(ctx context.Context) {
	st := &a.target.Status
	var result Result
	err := tasks.Protect(func() (err error) { result, err = a.backup(ctx); return err })
	st.Running, st.Advanced = false, time.Time{}
	a.noteLoss(st)
	switch {
	case errors.Is(context.Cause(ctx), errUnscheduled):
		a.record(context.WithoutCancel(ctx), st)
		return
	case ctx.Err() != nil, errors.Is(err, archive.ErrOvertaken):
		return // another node resumes it, or has finished it
	case errors.Is(err, errStillIncomplete):
		a.failed = true // the last error stands: it says what is missing
	case err != nil:
		a.log.Warn("backup failed", zap.Error(err), tasks.Stack(err))
		if rest := (*incompleteError)(nil); errors.As(err, &rest) {
			st.Incomplete = rest.result
		}
		a.failed, st.Error = true, fmt.Sprintf("%s: %v", a.k.cfg.Node, err)
	default:
		a.log.Info("backup completed", zap.Int64("revision", int64(result.Revision)),
			zap.Int64("base", int64(result.Base)), zap.Int64("bytes", result.Bytes),
			zap.Duration("took", result.Took))
		st.Last, st.Error, st.Incomplete = result, "", Result{}
		st.Inherited = false
		a.k.cfg.Metrics.made(&result)
		if result.Base == 0 && !result.Unchanged {
			st.LastFull = result.Time
		}
	}
	if a.request != nil {
		st.Request, st.RequestError = a.request.ID, st.Error
		st.RequestResult = result
	}
	a.record(ctx, st)
	if s := a.target.Schedule; err == nil && s != nil && s.Keep > 0 && walltime.Elapsed(st.Pruned, a.k.now(), pruneEvery) {
		a.prune(ctx)
	}
}

// options returns how to make the backup.
func (a *attempt) options(now time.Time) archive.Options {
	k, t := a.k, a.primary
	o := k.cfg.Backup
	o.Cluster = holdRecorder{Cluster: o.Cluster, holds: &a.holds}
	o.Location, o.Logger, o.Scheduled = a.target.Location, k.cfg.Logger, a.request == nil
	o.Hold, o.HoldFor, o.Moments = holdID(t.Location), k.holdFor(t), k.moments.after
	o.Progress = func(p archive.Progress) { a.progress.Store(&p) }
	o.Supersede = a.acceptsLoss()
	if s := t.Schedule; s != nil {
		o.HasSchedule = true
		o.Recipients, o.Full = s.Recipients, walltime.Elapsed(t.Status.LastFull, now, s.Full)
		// An unencrypted schedule that works is not stopped by a single encrypted backup in between.
		o.AllowPlaintext = s.Plaintext || len(s.Recipients) == 0 && t.Status.Last.Time.After(s.Since)
	}
	if r := a.request; r != nil {
		o.Full = r.wantsFull(&a.target.Status)
		if len(r.Recipients) > 0 || r.Plaintext {
			o.Recipients, o.AllowPlaintext = r.Recipients, r.Plaintext
		}
	}
	return o
}

func (a *attempt) backup(ctx context.Context) (r Result, err error) {
	began, stopwatch := a.k.now(), time.Now()
	o := a.options(began)
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() { cancel(tasks.Protect(func() error { return a.follow(ctx) })) })
	if a.k.holdExpired(a.primary) {
		// The hold begins from scratch. Otherwise history would grow until a backup succeeds. If the call
		// arrives late, it ends the hold of another node's backup.
		once, cancel := context.WithTimeout(ctx, placementTimeout)
		err := o.Cluster.EndHold(once, o.Hold)
		if cancel(); err != nil {
			return r, err
		}
	}
	m, err := a.write(ctx, o)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return r, err
	}
	r = Result{
		Revision: m.Revision, Base: m.Base, Time: began, Took: time.Since(stopwatch), Changed: m.Changed(),
		Bytes: m.Size(), Unchanged: true, Encrypted: len(o.Recipients) > 0,
	}
	if p := a.progress.Load(); p != nil {
		r.Ranges, r.Unchanged = p.Total, false
		if m.Time.Before(began) { // a resumed backup is only as recent as its revision
			r.Time = m.Time
		}
	}
	return r, nil
}

// write makes the backup, unless its location has lost the earlier ones, or may be another cluster's.
func (a *attempt) write(ctx context.Context, o archive.Options) (*archive.Manifest, error) {
	to, err := a.k.cfg.Open(o.Location)
	if err != nil {
		return nil, err
	}
	before, err := to.Backups(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.checkLoss(before); err != nil {
		return nil, err
	}
	if err := a.checkUnclaimed(before); err != nil {
		return nil, err
	}
	m, err := a.runOrSaveRest(ctx, to, o)
	if err != nil {
		return nil, err
	}
	return m, a.checkStillThere(ctx, to, before)
}

// acceptsLoss reports whether an operator has requested this backup with Request.AcceptLoss.
func (a *attempt) acceptsLoss() bool { return a.request != nil && a.request.AcceptLoss }

// follow publishes the progress of the backup until ctx ends. It returns an error if there is none.
func (a *attempt) follow(ctx context.Context) error {
	st := a.target.Status
	advanced := time.Now()
	var seen *archive.Progress
	for stale := true; clock.Rest(ctx, lookEvery); {
		if p := a.progress.Load(); p != seen {
			seen, stale, advanced = p, true, time.Now()
		}
		if time.Since(advanced) > progressTimeout {
			return errNoProgress
		}
		if !stale {
			continue
		}
		st.Running, st.Revision, st.Done, st.Total, st.Bytes = true, 0, 0, 0, 0
		if seen != nil {
			st.Revision, st.Done, st.Total, st.Bytes = seen.Revision, seen.Done, seen.Total, seen.Bytes
		}
		if st.Done > 0 {
			st.Advanced = a.k.now().Add(-time.Since(advanced))
		}
		a.noteLoss(&st)
		// A cancelled write could be applied after that of the result, and replace it.
		stale = !a.record(context.WithoutCancel(ctx), &st)
	}
	return nil
}

// record writes a status, and reports whether that succeeded.
func (a *attempt) record(ctx context.Context, st *Status) bool {
	once, cancel := context.WithTimeout(ctx, placementTimeout)
	defer cancel()
	err := a.k.cfg.PutSetting(once, statusPrefix+a.target.Location, encode(st))
	if err != nil && ctx.Err() == nil {
		a.log.Warn("failed to record the status of a backup", zap.Error(err))
	}
	return err == nil
}

// longestPause returns the longest time for which a backup was overdue, of those that ended within the retention period.
// A node with no other clock to compare cannot tell such a pause from a step of its own, so it does not count as age.
func longestPause(refs []archive.Ref, now time.Time, s *Schedule) (longest time.Duration) {
	next := now
	for _, r := range slices.Backward(refs) {
		if now.Sub(next) < s.Keep {
			longest = max(longest, next.Sub(r.Written)-s.Every)
		}
		next = r.Written
	}
	return longest
}

// prune removes old backups. If it fails, as in a bucket that forbids deletes, the backup still counts.
func (a *attempt) prune(ctx context.Context) {
	s := a.currentSchedule(ctx) // the operator may have changed the retention during the backup
	if s == nil || s.Keep <= 0 {
		return
	}
	var p archive.Pruned
	now := a.k.cfg.Backup.Wall.Read()
	err := tasks.Protect(func() error {
		if !now.Agreed {
			return errNoAgreedTime
		}
		ctx, cancel := context.WithTimeout(ctx, pruneTimeout)
		defer cancel()
		to, err := a.k.cfg.Open(a.target.Location)
		if err != nil {
			return err
		}
		keep := s.Keep
		if now.Alone {
			refs, err := to.Backups(ctx)
			if err != nil {
				return err
			}
			keep += longestPause(refs, now.Time, s)
		}
		p, err = to.PruneAt(ctx, now.Time, keep, false)
		return err
	})
	switch st := &a.target.Status; {
	case ctx.Err() != nil:
		return
	case err != nil:
		a.log.Warn("failed to remove old backups", zap.Error(err), tasks.Stack(err))
		st.PruneError = fmt.Sprintf("%s: %v", a.k.cfg.Node, err)
	default:
		st.Pruned, st.PruneError = now.Time, ""
		if len(p.Backups)+p.Objects > 0 {
			a.log.Info("removed old backups", zap.Int("backups", len(p.Backups)), zap.Int("objects", p.Objects))
		}
		if p.Deferred > 0 {
			a.log.Info("keeping expired backups until there is a chain whose order was checked", zap.Int("backups", p.Deferred))
		}
	}
	a.record(ctx, &a.target.Status)
}

// currentSchedule returns the schedule of the attempt's location, or nil if it is missing or unreadable.
func (a *attempt) currentSchedule(ctx context.Context) *Schedule {
	all, err := readTargets(ctx, a.k.cfg.Settings)
	if err != nil {
		a.log.Warn("failed to read the retention; old backups stay until the next backup", zap.Error(err))
	} else if aliases := all[store.Identity(a.target.Location)]; len(aliases) > 0 {
		return aliases[0].Schedule
	}
	return nil
}
