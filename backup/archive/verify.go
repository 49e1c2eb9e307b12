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
// not answer. progress may be nil.
//
// If the location is writable, Verify marks backups with bad files, so that the next backup does not build on
// them. It removes the mark once the files are repaired.
func (a *Archive) Verify(ctx context.Context, progress func(*Verified)) (*Verified, error) {
	v := &verifier{a: a, shared: map[string]error{}}
	l, err := a.list(ctx)
	if err != nil {
		return &v.Verified, err
	}
	v.refs = l.refs
	if v.marked, err = a.Corrupt(ctx); err == nil {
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
	if isDamaged(err) {
		v.a.markCorrupt(ctx, r, err) // the next backup reads only a sample of the manifests
	}
	if err != nil {
		return v.count(err)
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
	bad, err := v.checkFiles(ctx, m)
	if err != nil {
		return err
	}
	if bad != nil {
		v.a.markCorrupt(ctx, r, bad)
	} else if hasRef(v.marked, r) {
		_ = v.a.store.Delete(ctx, r.name(corruptDir)) // the location may be read-only
	}
	if v.Backups++; m.Gaps != nil {
		v.Incomplete++
	}
	return nil
}

// checkFiles reads the data files of one backup. bad says what is wrong with one of them.
func (v *verifier) checkFiles(ctx context.Context, m *Manifest) (bad, err error) {
	files := slices.DeleteFunc(m.files(), func(f file) bool {
		result, seen := v.shared[f.name]
		bad = cmp.Or(bad, result)
		return seen
	})
	results := make([]error, len(files))
	var wg sync.WaitGroup
	free := make(chan struct{}, readersMax)
	for i, f := range files {
		free <- struct{}{}
		wg.Go(func() {
			defer func() { <-free }()
			results[i] = v.a.compare(ctx, f)
		})
	}
	wg.Wait()
	pieces := m.Changed() // they come first
	for i, f := range files {
		v.Pieces++
		v.Bytes += f.size
		if err := v.count(results[i]); err != nil {
			return nil, err
		}
		bad = cmp.Or(bad, results[i])
		if i >= pieces {
			v.shared[f.name] = results[i]
		}
	}
	return bad, nil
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
