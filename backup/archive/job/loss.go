package job

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Loss says that a location no longer had the last backup that the cluster had written to it. The zero value is no loss.
//
// A directory has then probably lost its mount, and backups would fill the node's own disk. So they fail until an operator
// accepts the loss. A bucket is still the same place, where a new backup is better than none.
type Loss struct {
	Revision ids.Revision `json:"revision"` // of that backup
	Time     time.Time    `json:"time"`     // of that backup
	Noticed  time.Time    `json:"noticed"`
	// Accepted says that an operator has requested a backup with Request.AcceptLoss.
	Accepted bool `json:"accepted,omitempty"`
}

// LossRemedy says how to accept a loss.
const LossRemedy = "to accept the loss, run pontoon backup create --accept-loss for this location"

// lastBackup returns the last success of the attempt's location, under either of its spellings.
func (a *attempt) lastBackup() Result {
	if a.primary.Status.Last.Time.After(a.target.Status.Last.Time) {
		return a.primary.Status.Last
	}
	return a.target.Status.Last
}

// checkLoss compares the backups of a location with the status. Pruning never removes the newest backup.
func (a *attempt) checkLoss(refs []archive.Ref) error {
	last := a.lastBackup()
	if last.Time.IsZero() {
		return nil
	}
	loss := a.target.Status.Lost
	known := loss.Time.Equal(last.Time)
	intact := slices.ContainsFunc(refs, func(r archive.Ref) bool {
		// A later backup is one whose success was not recorded. After a loss, it may have been written in the wrong place.
		continuesLast := r.Revision > last.Revision && !known
		return r.Revision == last.Revision || continuesLast
	})
	switch {
	case intact && known:
		a.lost.Store(&Loss{}) // the location has come back
		return nil
	case intact && loss.Noticed.IsZero():
		return nil
	case intact: // a bucket has continued after a loss
		loss.Accepted = loss.Accepted || a.acceptsLoss()
		a.lost.Store(&loss)
		return nil
	case !known:
		loss = a.newLoss(last)
	}
	loss.Accepted = a.acceptsLoss()
	if loss.Accepted {
		loss.Noticed = a.k.now().UTC() // so that RecentLoss reports it to whoever has asked
	}
	return a.reportLoss(loss)
}

// checkStillThere fails if a directory has vanished during a backup. before are the backups that it had at the start.
func (a *attempt) checkStillThere(ctx context.Context, to *archive.Archive, before []archive.Ref) error {
	last := a.lastBackup()
	hadBackups := len(before) > 0 && !last.Time.IsZero()
	if !hadBackups || store.IsBucket(a.target.Location) {
		return nil
	}
	refs, err := to.Backups(ctx)
	if err != nil {
		return err
	}
	newest := before[len(before)-1]
	isNewest := func(r archive.Ref) bool { return r.Revision == newest.Revision && r.Base == newest.Base }
	if slices.ContainsFunc(refs, isNewest) {
		return nil
	}
	return a.reportLoss(a.newLoss(last))
}

func (a *attempt) newLoss(last Result) Loss {
	return Loss{Revision: last.Revision, Time: last.Time, Noticed: a.k.now().UTC()}
}

// reportLoss notes a loss for the status, and returns an error unless the backup may continue.
func (a *attempt) reportLoss(loss Loss) error {
	a.lost.Store(&loss)
	if loss.Accepted || store.IsBucket(a.target.Location) {
		a.log.Warn("earlier backups are gone from the location, so the next backup cannot build on them",
			zap.Int64("last-revision", int64(loss.Revision)), zap.Time("last-time", loss.Time))
		return nil
	}
	return fmt.Errorf("the directory no longer contains the last backup, of revision %d: check that it is mounted; %s",
		loss.Revision, LossRemedy)
}

// noteLoss copies the finding of checkLoss, if any, to a status.
func (a *attempt) noteLoss(st *Status) {
	if l := a.lost.Load(); l != nil {
		st.Lost = *l
	}
}

// RecentLoss returns the loss that operators should be told of, or nil. That lasts until the backup after the one that
// noticed it, or as long as OpenLoss returns it.
func (t *Target) RecentLoss(now time.Time) *Loss {
	l := t.Status.Lost
	backedUpSince := l.Noticed.Before(t.Status.Last.Time)
	if !l.Noticed.IsZero() && !backedUpSince {
		return &l
	}
	return t.OpenLoss(now)
}

// unscheduledLossFor is how long a loss is a problem if its location has no schedule, and so may never be used again.
const unscheduledLossFor = 24 * time.Hour

// OpenLoss returns the loss that no operator has accepted, or nil. It ends when the lost backups would have been pruned.
func (t *Target) OpenLoss(now time.Time) *Loss {
	l := t.Status.Lost
	lasts := unscheduledLossFor
	if t.Schedule != nil {
		lasts = t.Schedule.Keep
	}
	expired := lasts > 0 && now.Sub(l.Noticed) >= lasts
	if l.Noticed.IsZero() || l.Accepted || expired {
		return nil
	}
	return &l
}

// Text describes a loss for operators.
func (l *Loss) Text(format func(time.Time) string) string {
	return fmt.Sprintf("earlier backups are missing: at %s, the location no longer contained the backup of revision %d "+
		"(%s). Check that it is mounted; pontoon backup list shows what remains", format(l.Noticed), l.Revision, format(l.Time))
}
