package archive

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// readersFor is how long the pieces of a pruned backup stay, for restores that have begun.
	readersFor = time.Hour
	// leftAfter is the age at which a piece without a manifest belongs to no backup that may still finish.
	leftAfter = 2 * runMax
)

// Pruned says what Prune has done, or would do.
type Pruned struct {
	Backups []Ref // that count no more
	Objects int   // that were deleted
	Bytes   int64
}

// Prune drops the backups that no restore to a point in time within the last keep needs. The last intact
// backup before that window stays, with all later ones and all that they build on. The pieces are deleted an
// hour later, by the next call.
func (a *Archive) Prune(ctx context.Context, keep time.Duration, dryRun bool) (p Pruned, err error) {
	refs, err := a.Backups(ctx)
	if err != nil {
		return p, err
	}
	first, err := a.firstNeeded(ctx, refs, time.Now().Add(-keep))
	if err != nil {
		return p, err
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
	return p, a.sweep(ctx, refs[first:], &p, dryRun)
}

// firstNeeded returns the index of the oldest backup that restores to points in time since a time need.
func (a *Archive) firstNeeded(ctx context.Context, refs []Ref, since time.Time) (int, error) {
	// A backup is written after its point in time, so the one before the window has the window's start.
	first := slices.IndexFunc(refs, func(r Ref) bool { return !r.Written.Before(since) })
	if first < 0 {
		first = len(refs)
	}
	if first = first - 1; first <= 0 {
		return 0, nil
	}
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
	now     time.Time
	kept    map[ids.Revision]bool
	dropped map[ids.Revision]time.Time // when the last backup of a revision was dropped
	// Kept and dropped backups can share one revision, the oldest that is kept. used has the files of the
	// former. oldest is 0 if they are not known.
	oldest ids.Revision
	used   map[string]bool
}

func (s *sweeper) garbage(o store.Object) bool {
	revision := revisionOf(o.Name)
	mark, marked := s.dropped[revision]
	abandoned := s.now.Sub(o.Modified) > leftAfter
	switch {
	case revision == 0:
		return false
	case !strings.HasPrefix(o.Name, dataDir) && (s.kept[revision] || !marked):
		return abandoned
	case marked && s.now.Sub(mark) <= readersFor:
		return false
	case s.kept[revision]: // a newer file may be of another full backup that is in progress
		return revision == s.oldest && !s.used[o.Name] && abandoned
	}
	return marked || abandoned
}

// sweep deletes the pieces of backups that were dropped an hour ago, and what was never finished.
func (a *Archive) sweep(ctx context.Context, kept []Ref, p *Pruned, dryRun bool) error {
	marks, err := a.refs(ctx, droppedDir)
	if err != nil {
		return err
	}
	s := &sweeper{now: time.Now(), kept: map[ids.Revision]bool{}, dropped: map[ids.Revision]time.Time{}}
	for _, r := range kept {
		s.kept[r.Revision] = true
	}
	for _, m := range marks {
		if m.Written.After(s.dropped[m.Revision]) {
			s.dropped[m.Revision] = m.Written
		}
	}
	for _, r := range p.Backups {
		s.dropped[r.Revision] = s.now // a dry run has left no mark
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
		if s.now.Sub(m.Written) > readersFor && !dryRun {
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
