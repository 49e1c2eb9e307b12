package storage

import (
	"errors"
	"io"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
)

// PrepareSalvage makes a copy of a corrupt engine directory readable, as far as that is safe. It cuts the WAL
// off at the first damage, which leaves a consistent earlier state, and removes the mark of corruption. Reads
// that reach a corrupt table block still fail. It does not write to tables, so they may be hard links.
//
// damage describes what was found, and is empty for an intact directory, which stays unchanged. Otherwise the
// copy may lack acknowledged writes and votes, and must never rejoin its cluster. If nothing can be read
// safely, the error is a *CorruptError.
func PrepareSalvage(f vfs.FS, dir string) (damage string, err error) {
	v := &verifier{fs: f, dir: dir}
	var found []string
	tolerate := func(err error, effect string) error {
		if c := new(CorruptError); errors.As(err, &c) {
			found = append(found, c.cause()+effect)
			return nil
		}
		return err
	}
	v.tolerateTable = func(name string) bool {
		found = append(found, name+" has a corrupt block")
		return isBadBlock(checkBlocks(f, v.path(name))) // otherwise it is a valid table that does not belong here
	}
	if err := tolerate(v.checkMark(), ""); err != nil {
		return "", err
	}
	if err = v.load(); v.sums != nil {
		err = tolerate(err, "")
	}
	if err == nil {
		err = v.checkManifest()
	}
	if err == nil {
		err = v.checkTables()
	}
	if err == nil {
		var cause error
		if cause, err = v.cutWALs(); err == nil {
			err = tolerate(cause, ": the writes from there on are lost")
		}
	}
	if err != nil || len(found) == 0 {
		return "", openError(dir, err)
	}
	for _, name := range []string{sumsName, corruptName} {
		if err := f.Remove(v.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", openError(dir, err)
		}
	}
	return strings.Join(found, "; "), fsync.Dir(f, dir)
}

// cutWALs keeps the valid prefix of the first corrupt WAL and empties the later ones, because replaying them
// would leave a gap. cause is the result of the failed check.
func (v *verifier) cutWALs() (cause, err error) {
	for _, num := range v.liveWALs() {
		var keep int64
		if cause == nil {
			if keep, cause = v.checkWAL(num); cause == nil {
				continue
			}
			if isIOError(cause) {
				return nil, cause
			}
		}
		cut := func(r io.Reader) error { return replaceFile(v.fs, v.dir, walName(num), io.LimitReader(r, keep)) }
		if keep == 0 { // the file may be missing
			err = cut(strings.NewReader(""))
		} else {
			err = v.read(walName(num), cut)
		}
		if err != nil {
			return nil, err
		}
	}
	return cause, nil
}
