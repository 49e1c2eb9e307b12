package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Verified is the result of Verify.
type Verified struct {
	Backups, Pieces int
	Bytes           int64
	Problems        []error // the first ones
	More            int     // further problems
	// NewestIntact says that no problem concerns the newest backup, those that it builds on, or the location
	// as a whole.
	NewestIntact bool
	Incomplete   int // of the backups; see Gaps
	// Repeating are the backups that repeat versions, newest first. This release restores them, but those up to 0.7.0
	// do not. NewestRepeats says that the newest backup is one of them, or builds on one.
	Repeating     []Ref
	NewestRepeats bool
	// Undecrypted counts the backups that no identity decrypts, so that only their checksums were verified.
	Undecrypted int
}

const (
	problemsMax = 20
	// readersMax is how many pieces are read at once.
	readersMax = 8
)

func (v *Verified) problem(err error) {
	if len(v.Problems) < problemsMax {
		v.Problems = append(v.Problems, err)
	} else {
		v.More++
	}
}

// Verify reads all backups, newest first, and compares their files with the checksums. It also proves that
// each backup has all keys, and that its chain goes back to a full backup. The error says that the store does
// not answer. progress may be nil. It reads the versions of each piece as a restore does, if it can decrypt them.
//
// If the location is writable, Verify marks backups with bad files, so that the next backup does not build on
// them. It removes the mark once the files are repaired, but only if it has read their versions.
func (a *Archive) Verify(ctx context.Context, progress func(*Verified)) (*Verified, error) {
	v := &verifier{a: a, shared: map[string]error{}}
	l, err := a.list(ctx)
	if err != nil {
		return &v.Verified, err
	}
	v.refs = l.refs
	if v.marked, err = a.refs(ctx, corruptDir); err == nil {
		err = v.checkRoot(ctx, l)
	}
	rootIntact := len(v.Problems) == 0
	var damaged []Ref
	for i := len(l.refs) - 1; i >= 0 && err == nil; i-- {
		before := len(v.Problems) + v.More
		if err = v.checkBackup(ctx, l.refs[i]); err == nil && progress != nil {
			progress(&v.Verified)
		}
		if len(v.Problems)+v.More > before {
			damaged = append(damaged, l.refs[i])
		}
	}
	if err == nil && rootIntact && len(l.refs) > 0 {
		slices.Reverse(damaged)
		chain, err := a.chainRefs(ctx, l.refs, l.newest)
		if err != nil && !isDamaged(err) {
			return &v.Verified, err
		}
		v.NewestIntact = err == nil && !slices.ContainsFunc(chain, func(r Ref) bool { return hasRef(damaged, r) })
		repeating := slices.SortedFunc(slices.Values(v.Repeating), compareRefs)
		v.NewestRepeats = slices.ContainsFunc(chain, func(r Ref) bool { return hasRef(repeating, r) })
	}
	return &v.Verified, err
}

type verifier struct {
	Verified
	a            *Archive
	refs, marked []Ref
	cluster      string           // the owner; empty if unknown
	shared       map[string]error // results for users and settings, which several backups name
}

// count counts err as a problem if it says that something is damaged, and returns it otherwise.
func (v *verifier) count(err error) error {
	if isDamaged(err) {
		v.problem(err)
		return nil
	}
	return err
}

// checkRoot checks the files that belong to no single backup. The next backup repairs them.
func (v *verifier) checkRoot(ctx context.Context, l *listing) error {
	if l.newest.Revision == 0 {
		return nil
	}
	_ = v.count(l.lost)
	var o owner
	if err := v.a.getJSON(ctx, ownerName, &o); err == nil {
		v.cluster = o.Cluster
	} else if err := v.count(err); err != nil {
		return err
	}
	if err := v.a.getJSON(ctx, latestName, &latest{}); !errors.Is(err, store.ErrNotFound) {
		return v.count(err)
	}
	return nil // earlier releases did not write it
}

func (v *verifier) checkBackup(ctx context.Context, r Ref) error {
	m, err := v.a.Manifest(ctx, r)
	if errors.Is(err, store.ErrNotFound) {
		return nil // pruned meanwhile
	}
	_, isNewer := errors.AsType[newerFormatError](err) // the release that wrote it would believe a mark
	if isDamaged(err) && !isNewer {
		v.a.markCorrupt(ctx, r, err) // the next backup reads only a sample of the manifests
	}
	if err != nil {
		return v.count(err)
	}
	if hasRef(v.marked, r) && v.a.readMark(ctx, r).mistaken() {
		_ = v.a.store.Delete(ctx, r.name(corruptDir)) // or each backup would have to read it
	}
	if v.cluster != "" && m.Cluster != v.cluster {
		v.problem(&DamagedError{Object: r.name(manifestsDir),
			Cause: fmt.Errorf("the backup belongs to cluster %s, but %s names cluster %s", m.Cluster, ownerName, v.cluster)})
	}
	if m.Base > 0 {
		// A damaged base is reported when its own turn comes.
		_, err := baseOf(ctx, v.refs, m, v.a.Manifest)
		if errors.Is(err, errNoBase) {
			v.problem(err)
		} else if err != nil && !isDamaged(err) {
			return err
		}
	}
	found, err := v.checkFiles(ctx, m)
	if err != nil {
		return err
	}
	switch {
	case found.err != nil:
		v.a.markCorrupt(ctx, r, found.err)
	case found.undecrypted: // the mark may be for something that the checksums do not show
		v.Undecrypted++
	case found.repeats > 0:
		v.Repeating = append(v.Repeating, r)
		v.a.setMark(ctx, r, mark{Problem: fmt.Sprintf("%d versions are repeated", found.repeats), Restorable: true})
	case hasRef(v.marked, r):
		_ = v.a.store.Delete(ctx, r.name(corruptDir)) // the location may be read-only
	}
	if v.Backups++; m.Gaps != nil {
		v.Incomplete++
	}
	return nil
}

// finding is the result of reading one data file, or all of a backup.
type finding struct {
	err         error
	repeats     int64
	undecrypted bool // only the checksum of a piece was verified
}

// checkFiles reads the data files of one backup. The error in the finding says that one of them is damaged.
func (v *verifier) checkFiles(ctx context.Context, m *Manifest) (all finding, err error) {
	files := slices.DeleteFunc(m.files(), func(f file) bool {
		result, seen := v.shared[f.name]
		all.err = cmp.Or(all.err, result)
		return seen
	})
	pieces := map[string]*Piece{}
	for i := range m.Pieces {
		pieces[m.Pieces[i].Name] = &m.Pieces[i]
	}
	findings := make([]finding, len(files))
	var wg sync.WaitGroup
	free := make(chan struct{}, readersMax)
	for i, f := range files {
		free <- struct{}{}
		wg.Go(func() {
			defer func() { <-free }()
			if p := pieces[f.name]; p != nil {
				findings[i] = v.a.checkPiece(ctx, p, m.Revision)
			} else {
				findings[i].err = v.a.compare(ctx, f)
			}
		})
	}
	wg.Wait()
	for i, f := range files {
		found := findings[i]
		v.Pieces++
		v.Bytes += f.size
		if err := v.count(found.err); err != nil {
			return finding{}, err
		}
		all.err = cmp.Or(all.err, found.err)
		all.repeats += found.repeats
		all.undecrypted = all.undecrypted || found.undecrypted
		if pieces[f.name] == nil {
			v.shared[f.name] = found.err
		}
	}
	return all, nil
}

// checkPiece reads a piece of the backup at a revision.
func (a *Archive) checkPiece(ctx context.Context, p *Piece, revision ids.Revision) finding {
	r, err := a.readPiece(ctx, p, revision)
	switch {
	case errors.Is(err, ErrEncrypted):
		return finding{err: a.compare(ctx, p.file()), undecrypted: true}
	case errors.Is(err, errOtherRecipients): // implies that the checksum matches
		return finding{undecrypted: true}
	case err != nil:
		return finding{err: err}
	}
	defer r.close()
	for {
		if ev, err := r.next(); ev == nil {
			return finding{err: err, repeats: r.repeats}
		}
	}
}

// Checked says when a backup was found to be good, and how.
type Checked struct {
	Time time.Time `json:"time"`
	How  string    `json:"how"`
}

// SetChecked writes down that a backup is good.
func (a *Archive) SetChecked(ctx context.Context, r Ref, c Checked) error {
	return a.putJSON(ctx, r.name(checkedDir), c)
}

// Checked returns what is known of a backup; the zero value if it was never checked, or the record is damaged.
func (a *Archive) Checked(ctx context.Context, r Ref) (c Checked, err error) {
	if err = a.getJSON(ctx, r.name(checkedDir), &c); isDamaged(err) {
		return Checked{}, nil
	}
	return c, err
}
