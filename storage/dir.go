package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"go.uber.org/zap"
)

// CreatingName is a file that marks a directory whose engine is being created. It exists from before the
// engine's first file until the first Open is done. If power fails in between, any part of Pebble's first
// files may be left, and Pebble refuses to open them. They were never used, so the next Open starts again
// with an empty directory.
const CreatingName = "CREATING"

// MakeDir creates a directory and its missing parents, and makes all of them durable. If the directory exists
// and is empty, an earlier process may have created it, or its parents, and ended before they were durable.
func MakeDir(f vfs.FS, dir string) error {
	if names, err := f.List(dir); err == nil && len(names) > 0 {
		return nil
	}
	var parents []string
	missing := 0 // number of directories in which a new one is created
	for d := dir; f.PathDir(d) != d; d = f.PathDir(d) {
		parents = append(parents, f.PathDir(d))
		if _, err := f.Stat(d); errors.Is(err, fs.ErrNotExist) {
			missing = len(parents)
		}
	}
	if err := f.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for i, d := range parents {
		if err := fsync.Dir(f, d); err != nil && i < missing { // the others may not be accessible
			return err
		}
	}
	return nil
}

// prepareDir prepares the locked directory for Pebble: it verifies an existing engine, or marks an empty
// directory as being created.
func (e *Engine) prepareDir() (creating bool, w *sumsWriter, err error) {
	names, err := e.fs.List(e.dir)
	if err != nil {
		return false, nil, err
	}
	s := &sums{tables: map[uint64]uint32{}}
	switch {
	case slices.Contains(names, CreatingName):
		creating, err = true, e.emptyDir(names)
	case !slices.ContainsFunc(names, isEngineFile):
		creating, err = true, e.markCreating()
	default:
		if err = e.checkPebbleFormat(); err == nil {
			err = e.Damage.load(names)
		}
		if err == nil {
			s, err = verify(e.fs, e.dir, e.Damage.tolerate)
		}
	}
	if err != nil {
		return false, nil, err
	}
	if s.partial {
		e.log.Warn("the checksum file is missing or incomplete, so the end of the WAL may be unverified; "+
			"this is expected after an upgrade or a power failure", zap.String("file", sumsName))
	}
	w, err = newSumsWriter(e.fs, e.dir, s, e.rare)
	return creating, w, err
}

// isEngineFile reports whether a file shows that the directory has had an engine. Pebble would create an
// empty one next to such remains, and delete them.
func isEngineFile(name string) bool {
	return isWAL(name) || isTable(name) || isManifest(name) || isMarker(name) ||
		strings.HasPrefix(name, "OPTIONS-") || name == sumsName || name == corruptName
}

// checkPebbleFormat reads the version of Pebble's own format from the name of a marker file. Pebble's error
// says "unknown" only in its text.
func (e *Engine) checkPebbleFormat() error {
	v, err := atomicfs.ReadMarker(e.fs, e.dir, "format-version")
	if err != nil {
		return err
	}
	if found, err := strconv.ParseUint(v, 10, 64); err == nil && found > uint64(pebble.FormatNewest) {
		return &FormatError{Dir: e.dir, Cause: fmt.Errorf("format %d of Pebble", found)}
	}
	return nil
}

func (e *Engine) markCreating() error {
	mark, err := e.fs.Create(e.fs.PathJoin(e.dir, CreatingName), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return errors.Join(mark.Sync(), mark.Close(), fsync.Dir(e.fs, e.dir))
}

// emptyDir deletes the files that an incomplete creation has left. It keeps directories, the lock and the
// mark itself.
func (e *Engine) emptyDir(names []string) error {
	for _, name := range names {
		path := e.fs.PathJoin(e.dir, name)
		info, err := e.fs.Stat(path)
		if err != nil {
			return fmt.Errorf("failed to clear data directory %s: %w", e.dir, err)
		}
		if info.IsDir() || name == CreatingName || name == "LOCK" {
			continue
		}
		if err := e.fs.Remove(path); err != nil {
			return fmt.Errorf("failed to clear data directory %s: %w", e.dir, err)
		}
	}
	return fsync.Dir(e.fs, e.dir)
}

// finishDir deletes the mark of creation.
func (e *Engine) finishDir() error {
	err := e.fs.Remove(e.fs.PathJoin(e.dir, CreatingName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, fsync.Dir(e.fs, e.dir))
}

// These functions know the names of Pebble's files.

func isWAL(name string) bool      { return strings.HasSuffix(name, ".log") }
func isBlob(name string) bool     { return strings.HasSuffix(name, ".blob") }
func isManifest(name string) bool { return strings.HasPrefix(name, "MANIFEST-") }
func isMarker(name string) bool   { return strings.HasPrefix(name, "marker.") }

// isTable includes blob files. Both are written once by a flush or compaction, and are treated alike.
func isTable(name string) bool { return strings.HasSuffix(name, ".sst") || isBlob(name) }

func blobName(num uint64) string  { return fmt.Sprintf("%06d.blob", num) }
func walName(num uint64) string   { return fmt.Sprintf("%06d.log", num) }
func tableName(num uint64) string { return fmt.Sprintf("%06d.sst", num) }

// fileNumber returns the number in the name of a WAL, table or MANIFEST.
func fileNumber(name string) (num uint64, ok bool) {
	digits, _, _ := strings.Cut(strings.TrimPrefix(name, "MANIFEST-"), ".")
	num, err := strconv.ParseUint(digits, 10, 64)
	return num, err == nil
}

func readFile(f vfs.FS, path string) ([]byte, error) {
	file, err := f.Open(path)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(file)
	return b, errors.Join(err, file.Close())
}

// replaceFile writes a file atomically and durably.
func replaceFile(f vfs.FS, dir, name string, content io.Reader) error {
	path := f.PathJoin(dir, name)
	file, err := f.Create(path+".new", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := f.Rename(path+".new", path); err != nil {
		return err
	}
	return fsync.Dir(f, dir)
}
