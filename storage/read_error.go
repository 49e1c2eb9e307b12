package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"
)

const (
	// readAttempts bounds the attempts of one read. There is no pause between them, because Pebble may hold its locks.
	readAttempts = 3
	// unreadableSuffix is appended to the name of a table to mark it for the next Open.
	unreadableSuffix = ".unreadable"
)

// checkedFS handles all errors from opening and reading tables and blob files:
//
//  1. It retries the operation.
//  2. It then marks the file and fails the engine. That freezes the directory before Pebble sees the error, which it may
//     take for the end of a table, and drop intact keys.
//  3. If the next Open cannot read the file either, its unreadable blocks count as corrupt, and Damage repairs them.
//
// The restart tells a bad sector from an outage of the disk. A replica that meets a corrupt block may skip writes and
// never serve again, which an outage must not cause: it can hit all replicas of a range at once.
type checkedFS struct {
	vfs.FS
	e *Engine
}

// Open implements vfs.FS.
func (c checkedFS) Open(path string, opts ...vfs.OpenOption) (_ vfs.File, err error) {
	if !isTable(path) {
		return c.FS.Open(path, opts...)
	}
	t := &checkedTable{e: c.e, path: path}
	for range readAttempts {
		if t.File, err = c.FS.Open(path, opts...); err == nil {
			if t.info, err = t.File.Stat(); err == nil {
				return t, nil
			}
			_ = t.Close() // nothing was written
		}
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) {
			return nil, err // the disk is not at fault, and Pebble passes these on
		}
		t.warn(err)
	}
	return nil, t.fail(err)
}

type checkedTable struct {
	vfs.File
	e    *Engine
	path string
	info vfs.FileInfo
}

// Stat implements vfs.File.
func (t *checkedTable) Stat() (vfs.FileInfo, error) { return t.info, nil }

// ReadAt implements vfs.File. No caller reads beyond the file's size, so a short read is an error like any other.
func (t *checkedTable) ReadAt(p []byte, off int64) (n int, err error) {
	for range readAttempts {
		if n, err = t.File.ReadAt(p, off); err == nil || errors.Is(err, io.EOF) {
			if n == len(p) {
				return n, nil
			}
			err = &fs.PathError{Op: "read", Path: t.path, Err: io.ErrUnexpectedEOF}
		}
		t.warn(err)
	}
	if name := t.e.fs.PathBase(t.path); t.e.Damage.unreadable[name] != nil { // the text matches fileInError
		return 0, fmt.Errorf("pebble: file %s is unreadable at offset %d: %v: %w", name, off, err, pebble.ErrCorruption)
	}
	return 0, t.fail(err)
}

func (t *checkedTable) warn(err error) {
	t.e.rare.Warn("failed to read a table; check the disk", zap.String("file", t.path), zap.Error(err))
}

func (t *checkedTable) fail(err error) error {
	if f := t.e.fs; t.e.Err() == nil { // first, because the owner may exit at once
		// Without the mark, the next process fails here again.
		_ = replaceFile(f, f.PathDir(t.path), f.PathBase(t.path)+unreadableSuffix, strings.NewReader(""))
	}
	err = fmt.Errorf("failed to read %s: %w; check the disk and restart the node, which then repairs the file if it can; "+
		"if the same error returns, replace the node", t.path, err)
	t.e.fail(err)
	return err
}

// recheckUnreadable schedules the repair of the marked files that are still unreadable, and drops the other marks.
func (d *Damage) recheckUnreadable(names []string) error {
	f := d.e.fs.FS
	for _, mark := range names {
		name, marked := strings.CutSuffix(mark, unreadableSuffix)
		if !marked {
			continue
		}
		path := f.PathJoin(d.e.dir, name)
		if err := readThrough(f, path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			d.unreadable[name] = fmt.Errorf("failed to read %s, which cannot be repaired from other replicas: %w; "+
				"fix the disk and restart, or replace the node; if it has the only replica of a range, restore a backup", path, err)
			if !d.tolerate(name) {
				return d.unreadable[name]
			}
		} else if err := f.Remove(path + unreadableSuffix); err != nil {
			return err
		}
	}
	return nil
}

// readThrough reads a whole file, with retries.
func readThrough(f vfs.FS, path string) (err error) {
	for range readAttempts {
		var file vfs.File
		if file, err = f.Open(path); err == nil {
			_, err = io.Copy(io.Discard, io.NewSectionReader(file, 0, math.MaxInt64))
			if err = errors.Join(err, file.Close()); err == nil {
				break
			}
		}
	}
	return err
}
