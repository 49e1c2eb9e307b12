package archive

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/clock"
)

// scrubLimits limit the check that a chain can be restored. Reading a week of increments each time would cost
// too much, so a random part of a long chain is checked.
type scrubLimits struct {
	// backups is how many increments are checked besides the newest ones and the full backup.
	backups int
	// files and bytes limit the files that are read. The others are checked by their size.
	files int
	bytes int64
}

// scrubBackups is the size of the smallest sample.
const scrubBackups = 16

var (
	// quickScrub precedes a scheduled increment. Those are frequent, so their samples add up.
	quickScrub = scrubLimits{backups: scrubBackups, files: 32, bytes: 8 << 20}
	// deepScrub precedes a backup that an operator is about to rely on, and the removal of older ones.
	deepScrub = scrubLimits{backups: 16 * scrubBackups, files: 128, bytes: 32 << 20}
)

var errMissing = errors.New("the file is missing or has the wrong size")

// scrub returns a *DamagedError if it finds that a backup cannot be restored. culprit is then the backup
// with a bad data file, if that is the reason.
func (a *Archive) scrub(ctx context.Context, refs []Ref, top Ref, limit scrubLimits) (culprit *Ref, err error) {
	chain, err := a.chainRefs(ctx, refs, top)
	if err != nil {
		return nil, err
	}
	marked, err := a.refs(ctx, corruptDir)
	if err != nil {
		return nil, err
	}
	isMarked := func(r Ref) bool { return hasRef(marked, r) && !a.readMark(ctx, r).mistaken() }
	if i := slices.IndexFunc(chain, isMarked); i >= 0 {
		return nil, &DamagedError{Object: chain[i].name(manifestsDir), Cause: errMarked}
	}
	owners := map[string]Ref{} // the oldest backup that names a file
	var files []file
	sample := func(from, n int) error {
		return a.chain(ctx, refs, chain[from], func(m *Manifest) bool {
			for _, f := range m.files() {
				if _, seen := owners[f.name]; !seen {
					files = append(files, f)
				}
				owners[f.name] = m.ref()
			}
			n--
			return n > 0
		})
	}
	if len(chain) <= limit.backups+3 {
		err = sample(0, len(chain))
	} else if err = sample(0, 2); err == nil {
		if err = sample(1+rand.IntN(len(chain)-limit.backups), limit.backups); err == nil {
			err = sample(len(chain)-1, 1)
		}
	}
	if err != nil {
		return nil, err
	}
	if err = a.present(ctx, files); err == nil {
		err = a.readSome(ctx, files, limit)
	}
	if damaged := (*DamagedError)(nil); errors.As(err, &damaged) {
		owner := owners[damaged.Object]
		return &owner, err
	}
	return nil, err
}

func hasRef(refs []Ref, r Ref) bool {
	_, ok := slices.BinarySearchFunc(refs, r, compareRefs)
	return ok
}

// readSome compares a random sample of files with their checksums.
func (a *Archive) readSome(ctx context.Context, files []file, limit scrubLimits) error {
	count, size := 0, int64(0)
	for _, i := range rand.Perm(len(files)) {
		if f := files[i]; count < limit.files && size+f.size <= limit.bytes {
			count, size = count+1, size+f.size
			if err := a.compare(ctx, f); err != nil {
				return err
			}
		}
	}
	return nil
}

// present checks that the store has files, with their sizes.
func (a *Archive) present(ctx context.Context, files []file) error {
	sizes := map[string]int64{}
	listed := map[string]bool{}
	for _, f := range files {
		if dir := path.Dir(f.name) + "/"; !listed[dir] {
			listed[dir] = true
			if err := a.listSizes(ctx, dir, sizes); err != nil {
				return err
			}
		}
		if size, ok := sizes[f.name]; !ok || size != f.size {
			return &DamagedError{Object: f.name, Cause: errMissing}
		}
	}
	return nil
}

// listSizes retries, because a backup makes many of these calls and must not fail with any one of them.
func (a *Archive) listSizes(ctx context.Context, dir string, sizes map[string]int64) error {
	for try := 1; ; try++ {
		err := a.store.List(ctx, dir, func(o store.Object) error {
			sizes[o.Name] = o.Size
			return nil
		})
		if err == nil || exhausted(try, err) || !clock.Sleep(ctx, readPause<<try) {
			return err
		}
	}
}

var errMarked = errors.New("an earlier check found a bad file in this backup: see `pontoon backup verify`")

// mark is a file in corruptDir. No increment builds on a marked backup.
type mark struct {
	Problem string `json:"problem"`
	// Restorable says that the backup only repeats versions. To releases up to 0.7.0, it is corrupt.
	Restorable bool `json:"restorable,omitempty"`
}

// mistaken reports whether a release up to 0.9.0 has taken a sealed manifest for a corrupt one. Such a mark is ignored.
func (m mark) mistaken() bool {
	return strings.Contains(m.Problem, fmt.Sprintf(": unsupported format %d: ", sealedFormat))
}

// readMark returns the mark of a backup. One that cannot be read is the zero value, which means corrupt.
func (a *Archive) readMark(ctx context.Context, r Ref) (m mark) {
	if err := a.getJSON(ctx, r.name(corruptDir), &m); err != nil {
		return mark{}
	}
	return m
}

// setMark marks a backup. A read-only location cannot record that, which is no reason to fail.
func (a *Archive) setMark(ctx context.Context, r Ref, m mark) {
	_ = a.putJSON(ctx, r.name(corruptDir), m)
}

// markCorrupt records that a backup has a bad file, so that restores prefer other backups.
func (a *Archive) markCorrupt(ctx context.Context, r Ref, why error) {
	problem := why.Error()
	if len(a.identities) > 0 { // the error may quote decrypted keys
		problem = "see pontoon backup verify"
	}
	a.setMark(ctx, r, mark{Problem: problem})
}

// Corrupt lists the backups in which Verify or a later backup has found a file that cannot be restored.
func (a *Archive) Corrupt(ctx context.Context) ([]Ref, error) {
	marked, err := a.refs(ctx, corruptDir)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(marked, func(r Ref) bool { return a.markedRestorable(ctx, r) }), ctx.Err()
}

// markedRestorable reports whether the mark of a backup can be read, and is mistaken or only for repeated versions.
func (a *Archive) markedRestorable(ctx context.Context, r Ref) bool {
	m := a.readMark(ctx, r)
	return m.Restorable || m.mistaken()
}
