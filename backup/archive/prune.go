package archive

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// readersFor is how long the pieces of a pruned backup stay, for restores that have begun.
	readersFor = time.Hour
	// leftAfter is the age at which a piece without a manifest belongs to no backup that may still finish.
	leftAfter = 2 * runMax
	// clockName is an empty file, which is written to read the store's clock.
	clockName = droppedDir + "clock"
)

// Pruned says what Prune has done, or would do.
type Pruned struct {
	Backups []Ref // that count no more
	Objects int   // that were deleted
	Bytes   int64
	// Deferred is the number of expired backups that stay until there is a chain whose order was checked.
	Deferred int
}

// Prune drops the backups that no restore to a point in time within the last keep needs. The last intact
// backup before that window stays, with all later ones and all that they build on. The pieces are deleted an
// hour later, by the next call. If an earlier release wrote some of them, none is dropped until a checked chain
// would remain.
//
// A backup must be old both by the caller's clock and by the store's, so that neither can delete it alone. A dry run
// writes nothing, and so has to assume that they agree. A local directory shares the caller's clock, so the retention
// also ends no later than the newest backup.
func (a *Archive) Prune(ctx context.Context, keep time.Duration, dryRun bool) (p Pruned, err error) {
	return a.PruneAt(ctx, time.Now(), keep, dryRun)
}

// PruneAt is Prune for a caller that knows the time better than its machine does.
func (a *Archive) PruneAt(ctx context.Context, at time.Time, keep time.Duration, dryRun bool) (p Pruned, err error) {
	now := clocks{caller: at, store: at}
	if !dryRun {
		if now.store, err = a.storeTime(ctx); err != nil {
			return p, fmt.Errorf("failed to read the clock of the backup location: %w", err)
		}
	}
	refs, err := a.Backups(ctx)
	if err != nil {
		return p, err
	}
	ages := now
	if ages.caller, err = a.capByNewest(ctx, refs, now.caller); err != nil {
		return p, err
	}
	first, err := a.lastExpired(ctx, refs, ages, keep)
	if err == nil && first > 0 {
		first, err = a.firstNeeded(ctx, refs, first)
	}
	if err != nil {
		return p, err
	}
	if first > 0 {
		waits, err := a.awaitsCheckedChain(ctx, refs, first)
		if err != nil {
			return p, err
		}
		if waits {
			p.Deferred = first
			first = 0
		}
	}
	// A base goes after all that builds on it. So a prune that breaks off leaves only whole chains.
	for _, r := range slices.Backward(refs[:first]) {
		if p.Backups = append(p.Backups, r); dryRun {
			continue
		}
		// Without the mark, a restore that has begun would lose its pieces. So the mark comes first.
		if err := a.store.Put(ctx, r.name(droppedDir), bytes.NewReader(nil)); err != nil {
			return p, err
		}
		for _, dir := range []string{manifestsDir, checkedDir, corruptDir} {
			if err := a.store.Delete(ctx, r.name(dir)); err != nil {
				return p, err
			}
		}
	}
	return p, a.sweep(ctx, refs[first:], now, &p, dryRun)
}

// clocks has the current time twice: the caller's is comparable with manifests, and the store's with files.
type clocks struct{ caller, store time.Time }

func (a *Archive) storeTime(ctx context.Context) (now time.Time, err error) {
	if err := a.store.Put(ctx, clockName, bytes.NewReader(nil)); err != nil {
		return now, err
	}
	err = a.store.List(ctx, droppedDir, func(o store.Object) error {
		if o.Name == clockName {
			now = o.Modified
		}
		return nil
	})
	if err == nil && now.IsZero() {
		err = fmt.Errorf("%s was written, but is not listed", clockName)
	}
	return now, err
}

// capByNewest returns the time of the newest readable backup if that is before now, and otherwise now.
func (a *Archive) capByNewest(ctx context.Context, refs []Ref, now time.Time) (time.Time, error) {
	for _, r := range slices.Backward(refs) {
		m, err := a.Manifest(ctx, r)
		switch {
		case isDamaged(err):
		case err != nil:
			return now, err
		case m.Time.Before(now):
			return m.Time, nil
		default:
			return now, nil
		}
	}
	return now, nil
}

// lastExpired returns the index of the last backup before the retention window, which has the window's start, or else
// 0. A backup that is dated in the future neither starts the window, nor proves that those before it are old.
func (a *Archive) lastExpired(ctx context.Context, refs []Ref, now clocks, keep time.Duration) (int, error) {
	window := slices.IndexFunc(refs, func(r Ref) bool { return !walltime.Elapsed(r.Written, now.store, keep) })
	if window < 0 {
		window = len(refs)
	}
	for i := window - 1; i > 0; i-- {
		if walltime.Ahead(refs[i].Written, now.store) {
			continue
		}
		m, err := a.Manifest(ctx, refs[i])
		if err != nil && !isDamaged(err) {
			return 0, err
		}
		if err == nil && now.caller.Sub(m.Time) >= keep {
			return i, nil
		}
	}
	return 0, nil
}

// firstNeeded returns the index of the oldest backup that restores from refs[first] on need.
func (a *Archive) firstNeeded(ctx context.Context, refs []Ref, first int) (int, error) {
	// A backup that cannot be restored must not displace the last one that can.
	for i := first; i >= 0; {
		_, err := a.scrub(ctx, refs, refs[i], deepScrub)
		if err == nil {
			first = i
			break
		} else if !isDamaged(err) {
			return 0, err
		}
		full := refs[i].Base == 0
		for i--; !full && i >= 0 && refs[i].Base > 0; { // from an increment, skip to its full backup
			i--
		}
	}
	for i := len(refs) - 1; i >= first; i-- {
		candidates := bases(refs, refs[i])
		if len(candidates) == 0 {
			continue
		}
		base := candidates[len(candidates)-1] // all of them stay, unless the manifests say which one it is
		if len(candidates) > 1 && indexOf(refs, base) < first {
			m, err := a.Manifest(ctx, refs[i])
			if err == nil {
				m, err = baseOf(ctx, refs, m, a.Manifest)
			}
			if err == nil {
				base = m.ref()
			} else if !isDamaged(err) {
				return 0, err
			}
		}
		first = min(first, indexOf(refs, base))
	}
	return first, nil
}

// sweeper decides which data files and notes are garbage.
type sweeper struct {
	now     clocks
	kept    map[ids.Revision]bool
	dropped map[ids.Revision]time.Time // when the last backup of a revision was dropped
	// Kept and dropped backups can share one revision, the oldest that is kept. used has the files of the
	// former. oldest is 0 if they are not known.
	oldest ids.Revision
	used   map[string]bool
}

// mayBeRead reports whether a restore may still read a backup that was dropped at a time of the store's clock.
func (s *sweeper) mayBeRead(dropped time.Time) bool {
	return s.now.store.Sub(dropped).Abs() <= readersFor
}

func (s *sweeper) garbage(o store.Object) bool {
	revision := revisionOf(o.Name)
	mark, marked := s.dropped[revision]
	abandoned := min(s.now.caller.Sub(o.Modified), s.now.store.Sub(o.Modified)) > leftAfter
	switch {
	case revision == 0:
		return false
	case !strings.HasPrefix(o.Name, dataDir) && (s.kept[revision] || !marked):
		return abandoned
	case marked && s.mayBeRead(mark):
		return false
	case s.kept[revision]: // a newer file may be of another full backup that is in progress
		return revision == s.oldest && !s.used[o.Name] && abandoned
	}
	return marked || abandoned
}

// sweep deletes the pieces of backups that were dropped an hour ago, and what was never finished.
func (a *Archive) sweep(ctx context.Context, kept []Ref, now clocks, p *Pruned, dryRun bool) error {
	marks, err := a.refs(ctx, droppedDir)
	if err != nil {
		return err
	}
	s := &sweeper{now: now, kept: map[ids.Revision]bool{}, dropped: map[ids.Revision]time.Time{}}
	for _, r := range kept {
		s.kept[r.Revision] = true
	}
	for _, m := range marks {
		if m.Written.After(s.dropped[m.Revision]) {
			s.dropped[m.Revision] = m.Written
		}
	}
	for _, r := range p.Backups {
		s.dropped[r.Revision] = now.store // a dry run has left no mark
	}
	if s.oldest, s.used, err = a.oldestFiles(ctx, kept); err != nil {
		return err
	}
	for _, dir := range []string{dataDir, unfinishedDir} {
		err := a.store.List(ctx, dir, func(o store.Object) error {
			if !s.garbage(o) {
				return nil
			}
			p.Objects++
			p.Bytes += o.Size
			if dryRun {
				return nil
			}
			return a.store.Delete(ctx, o.Name)
		})
		if err != nil {
			return err
		}
	}
	for _, m := range marks {
		if !s.mayBeRead(m.Written) && !dryRun {
			if err := a.store.Delete(ctx, m.name(droppedDir)); err != nil {
				return err
			}
		}
	}
	return nil
}

// oldestFiles returns the oldest revision of some backups and the files of that revision. It returns 0 if a
// manifest is damaged.
func (a *Archive) oldestFiles(ctx context.Context, refs []Ref) (ids.Revision, map[string]bool, error) {
	if len(refs) == 0 {
		return 0, nil, nil
	}
	used := map[string]bool{}
	for _, r := range refs[:firstAt(refs, refs[0].Revision+1)] {
		m, err := a.Manifest(ctx, r)
		if isDamaged(err) {
			return 0, nil, nil
		} else if err != nil {
			return 0, nil, err
		}
		for _, f := range m.files() {
			used[f.name] = true
		}
	}
	return refs[0].Revision, used, nil
}

// revisionOf returns the last revision of a piece, or that of an unfinished backup. 0: it is neither.
func revisionOf(name string) ids.Revision {
	text := ""
	if dir, ok := strings.CutPrefix(name, dataDir); ok {
		dir, _, _ = strings.Cut(dir, "/")
		_, text, _ = strings.Cut(dir, "-")
	} else if r, _, ok := parseName(name, unfinishedDir); ok {
		return r.Revision
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0
	}
	return ids.Revision(n)
}
