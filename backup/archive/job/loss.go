package job

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Loss says that a location no longer had the last backup that the cluster had written to it, as after a
// lost mount. The zero value is no loss.
type Loss struct {
	Revision ids.Revision `json:"revision"` // of that backup
	Time     time.Time    `json:"time"`     // of that backup
	Noticed  time.Time    `json:"noticed"`
}

// detectLoss compares the location with the status. Pruning never removes the newest backup.
func (a *attempt) detectLoss(ctx context.Context, to *archive.Archive) error {
	last, known := a.target.Status.Last, a.target.Status.Lost
	if a.primary.Status.Last.Time.After(last.Time) {
		last = a.primary.Status.Last
	}
	if last.Time.IsZero() {
		return nil
	}
	refs, err := to.Backups(ctx)
	if err != nil {
		return err
	}
	switch i := slices.IndexFunc(refs, func(r archive.Ref) bool { return r.Revision >= last.Revision }); {
	case i < 0:
		a.log.Warn("earlier backups are gone from the location, so the next backup cannot build on them: "+
			"check that it is mounted", zap.Int64("last-revision", int64(last.Revision)),
			zap.Time("last-time", last.Time), zap.Int("remaining", len(refs)))
		a.lost.Store(&Loss{Revision: last.Revision, Time: last.Time, Noticed: a.k.now().UTC()})
	case known.Time.Equal(last.Time) && refs[i].Written.Before(known.Noticed):
		a.lost.Store(&Loss{}) // the location came back before any backup was written in its place
	}
	return nil
}

// noteLoss copies the finding of detectLoss, if any, to a status.
func (a *attempt) noteLoss(st *Status) {
	if l := a.lost.Load(); l != nil {
		st.Lost = *l
	}
}

// RecentLoss returns the loss that operators should be warned of, or nil. That lasts until the backup after
// the one that noticed it. With a schedule it also lasts until the schedule is set again, or until the lost
// backups would have been pruned.
func (t *Target) RecentLoss(now time.Time) *Loss {
	l, s := t.Status.Lost, t.Schedule
	switch {
	case l.Noticed.IsZero():
	case !l.Noticed.Before(t.Status.Last.Time),
		s != nil && l.Noticed.After(s.Since) && (s.Keep == 0 || now.Sub(l.Noticed) < s.Keep):
		return &l
	}
	return nil
}
