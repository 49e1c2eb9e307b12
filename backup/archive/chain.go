package archive

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var errNoBase = errors.New("the backup is incremental, and its predecessor is missing")

// fingerprint identifies a backup to the increments that build on it. It covers only fields that survive a
// rewrite by an earlier release.
func (m *Manifest) fingerprint() string {
	h := sha256.New()
	fmt.Fprintln(h, m.Cluster, int64(m.Revision), int64(m.Base), m.Time.UTC().Format(time.RFC3339Nano))
	for i := range m.Pieces {
		fmt.Fprintf(h, "%s %x\n", m.Pieces[i].Name, m.Pieces[i].SHA256)
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:16])
}

// buildsOn reports whether b is the base of m.
func (m *Manifest) buildsOn(b *Manifest) bool {
	if m.legacy() {
		return b.Cluster == m.Cluster && b.Base != b.Revision
	}
	return m.Parent == b.fingerprint()
}

// bases returns the backups that may be the base of r, judging by their names, newest first.
func bases(refs []Ref, r Ref) (out []Ref) {
	if r.Base == 0 {
		return nil
	}
	for i := firstAt(refs, r.Base); i < len(refs) && refs[i].Revision == r.Base; i++ {
		if compareRefs(refs[i], r) < 0 {
			out = append(out, refs[i])
		}
	}
	slices.Reverse(out)
	return out
}

// firstAt returns the index of the first backup of a revision or a later one; len(refs) if there is none.
func firstAt(refs []Ref, at ids.Revision) int {
	return sort.Search(len(refs), func(i int) bool { return refs[i].Revision >= at })
}

// indexOf returns the index of a backup, or of the first one after it.
func indexOf(refs []Ref, r Ref) int {
	i, _ := slices.BinarySearchFunc(refs, r, compareRefs)
	return i
}

type manifestReader func(context.Context, Ref) (*Manifest, error)

// baseOf returns the base of an increment.
func baseOf(ctx context.Context, refs []Ref, m *Manifest, read manifestReader) (*Manifest, error) {
	var why error
	for _, r := range bases(refs, m.ref()) {
		b, err := read(ctx, r)
		switch {
		case err == nil && m.buildsOn(b):
			return b, nil
		case err != nil && !isDamaged(err):
			return nil, err
		case why == nil:
			why = err
		}
	}
	if why == nil {
		why = &DamagedError{Object: m.ref().name(manifestsDir), Cause: errNoBase}
	}
	return nil, why
}

// manifestsAhead is how many manifests are read at once.
const manifestsAhead = 16

// chain calls fn for a backup, its base, the base of that, and so on, until fn returns false or has seen a
// full backup.
func (a *Archive) chain(ctx context.Context, refs []Ref, top Ref, fn func(*Manifest) (more bool)) error {
	var next []Ref // the likely chain, which was read ahead
	var found []*Manifest
	var errs []error
	read := func(ctx context.Context, r Ref) (*Manifest, error) {
		if i := slices.IndexFunc(next, func(n Ref) bool { return compareRefs(n, r) == 0 }); i >= 0 {
			return found[i], errs[i]
		}
		next = []Ref{r}
		for b := bases(refs, r); len(b) > 0 && len(next) < manifestsAhead; b = bases(refs, b[0]) {
			next = append(next, b[0])
		}
		found, errs = make([]*Manifest, len(next)), make([]error, len(next))
		var wg sync.WaitGroup
		for i, r := range next {
			wg.Go(func() {
				errs[i] = tasks.Protect(func() (err error) {
					found[i], err = a.Manifest(ctx, r)
					return err
				})
			})
		}
		wg.Wait()
		return found[0], errs[0]
	}
	m, err := read(ctx, top)
	for err == nil && fn(m) && m.Base > 0 {
		m, err = baseOf(ctx, refs, m, read)
	}
	return err
}

// chainRefs returns a backup and all that it builds on, newest first. It reads manifests only where names
// are ambiguous. With an error it returns the chain up to the break.
func (a *Archive) chainRefs(ctx context.Context, refs []Ref, top Ref) ([]Ref, error) {
	out := []Ref{top}
	for r := top; r.Base > 0; out = append(out, r) {
		var err error
		if r, err = a.baseRef(ctx, refs, r); err != nil {
			return out, err
		}
	}
	return out, nil
}

// baseRef returns the base of an increment. It reads manifests only if the names are ambiguous.
func (a *Archive) baseRef(ctx context.Context, refs []Ref, r Ref) (Ref, error) {
	if only := bases(refs, r); len(only) == 1 {
		return only[0], nil
	}
	m, err := a.Manifest(ctx, r)
	if err == nil {
		m, err = baseOf(ctx, refs, m, a.Manifest)
	}
	if err != nil {
		return Ref{}, err
	}
	return m.ref(), nil
}

// latestName is the file that names the newest backup. Without it, a restore would silently return an older
// state after the newest manifest was lost. Restores work without the file.
const latestName = "latest.json"

type latest struct {
	Revision ids.Revision `json:"revision"`
	Base     ids.Revision `json:"base"`
	Seq      int          `json:"seq"`
}

func (l latest) ref() Ref { return Ref{Revision: l.Revision, Base: l.Base, Seq: l.Seq} }

// setLatest records that a backup is the newest.
func (a *Archive) setLatest(ctx context.Context, m *Manifest) error {
	want := latest{Revision: m.Revision, Base: m.Base, Seq: m.Seq}
	var have latest
	if err := a.getJSON(ctx, latestName, &have); err == nil && have == want {
		return nil
	}
	return a.putJSON(ctx, latestName, want)
}

// listing is what the names in an archive say.
type listing struct {
	refs   []Ref
	newest Ref   // the last of refs, or a later backup whose manifest is missing
	lost   error // non-nil in the latter case
}

func (a *Archive) list(ctx context.Context) (*listing, error) {
	// A backup writes its manifest first and latestName second, so they are read in the opposite order.
	var head latest
	err := a.getJSON(ctx, latestName, &head)
	if err != nil && !isDamaged(err) {
		return nil, err
	}
	known := err == nil
	l := &listing{}
	if l.refs, err = a.Backups(ctx); err != nil {
		return nil, err
	}
	if len(l.refs) > 0 {
		l.newest = l.refs[len(l.refs)-1]
	}
	if known && compareRefs(head.ref(), l.newest) > 0 {
		l.newest = head.ref()
		l.lost = &DamagedError{Object: l.newest.name(manifestsDir), Cause: fmt.Errorf(
			"the manifest of the newest backup is missing (%w): create a full backup, "+
				"or restore an older one with --revision", store.ErrNotFound)}
	}
	return l, nil
}

// Missing returns a problem for each manifest that the archive lacks: the newest one, and bases of increments.
// It goes by names, so it is much cheaper than Verify.
func (a *Archive) Missing(ctx context.Context) (problems []error, err error) {
	l, err := a.list(ctx)
	if err != nil {
		return nil, err
	}
	for _, r := range l.refs {
		if r.Base > 0 && len(bases(l.refs, r)) == 0 {
			problems = append(problems, &DamagedError{Object: r.name(manifestsDir), Cause: errNoBase})
		}
	}
	if l.lost != nil {
		problems = append(problems, l.lost)
	}
	return problems, nil
}
