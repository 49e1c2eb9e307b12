package job

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
)

// Settings are named after a location as it was spelled, and earlier releases did not normalize spellings.
// The names stay, so that those releases still find them after a rollback. Readers group them instead.

// Aliases returns the targets that are spellings of one location. If any has a schedule, the first one has
// the schedule that is in effect.
func Aliases(all []*Target, location string) []*Target {
	return byIdentity(all)[store.Identity(location)]
}

// Scheduled returns the targets whose schedule is in effect, one for each location.
func Scheduled(all []*Target) (out []*Target) {
	for _, aliases := range byIdentity(all) {
		if aliases[0].Schedule != nil {
			out = append(out, aliases[0])
		}
	}
	slices.SortFunc(out, func(a, b *Target) int { return cmp.Compare(a.Location, b.Location) })
	return out
}

func byIdentity(all []*Target) map[string][]*Target {
	out := map[string][]*Target{}
	for _, t := range all {
		id := store.Identity(t.Location)
		out[id] = append(out[id], t)
	}
	for _, aliases := range out {
		slices.SortStableFunc(aliases, func(a, b *Target) int {
			rankA, timeA := a.precedence()
			rankB, timeB := b.precedence()
			return cmp.Or(cmp.Compare(rankB, rankA), timeB.Compare(timeA))
		})
	}
	return out
}

// precedence orders aliases: an encrypted schedule wins over any other, and then the newest.
func (t *Target) precedence() (rank int, at time.Time) {
	switch {
	case t.Schedule == nil:
		return 0, t.Status.Last.Time
	case len(t.Schedule.Recipients) == 0:
		return 1, t.Schedule.Since
	}
	return 2, t.Schedule.Since
}

// ID identifies the location in metrics, which need no authentication and so must not reveal its name.
func (t *Target) ID() string {
	sum := sha256.Sum256([]byte(store.Identity(t.Location)))
	return hex.EncodeToString(sum[:4])
}

// misdated reports whether the last backup is dated in the future, so that its age is unknown.
func (t *Target) misdated(now time.Time) bool { return walltime.Ahead(t.Status.Last.Time, now) }

// Late returns for how long a scheduled backup has been due; 0 if none is. If a time in the future hides that, it
// returns how far that time is ahead.
func (t *Target) Late(now time.Time) time.Duration {
	if t.Schedule == nil {
		return 0
	}
	last, since := t.Status.Last.Time, t.Schedule.Since // the latter is by the operator's clock
	due := last.Add(t.Schedule.Every)
	switch ahead := walltime.Ahead(since, now); {
	case t.misdated(now):
		return last.Sub(now)
	case ahead && last.IsZero():
		return since.Sub(now)
	case !ahead && due.Before(since):
		due = since
	}
	return max(now.Sub(due), 0)
}

// Overdue reports whether a scheduled backup has been due for two intervals (an hour at most), and has made
// no progress for as long. It needs no report of the node that makes the backups, which may be the problem.
func (t *Target) Overdue(now time.Time) bool {
	if t.Schedule == nil {
		return false
	}
	grace := min(2*t.Schedule.Every, time.Hour)
	return t.Late(now) > grace && (!t.Status.Running || walltime.Elapsed(t.Status.Advanced, now, grace))
}
