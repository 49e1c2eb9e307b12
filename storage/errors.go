package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
)

// ErrNoSpace is wrapped by the error of Commit when the file system is full. The engine then needs a restart.
var ErrNoSpace = errors.New("no space left on the file system of the data directory: free space and restart")

// ErrClosed is returned by Commit on a closed engine. Other calls must not follow Close: Pebble panics.
var ErrClosed = errors.New("storage: engine is closed")

// FormatError means that a newer build has written the directory.
type FormatError struct {
	Dir   string
	Found uint64 // its version; 0 if Pebble refused its own format
	Cause error
}

func (e *FormatError) Error() string {
	if e.Cause != nil {
		return fmt.Sprintf("data directory %s was written by a newer build (%v): run that build or a later one", e.Dir, e.Cause)
	}
	return fmt.Sprintf("data directory %s has storage format %d, this build reads up to %d: run a newer build",
		e.Dir, e.Found, formatVersion)
}

func (e *FormatError) Unwrap() error { return e.Cause }

// LockedError means that another process has the directory open.
type LockedError struct {
	Dir   string
	Cause error
}

func (e *LockedError) Error() string {
	return fmt.Sprintf("data directory %s is in use by another process (%v): stop that process or choose another directory",
		e.Dir, e.Cause)
}

func (e *LockedError) Unwrap() error { return e.Cause }

// CorruptError means that the content of the directory is invalid.
type CorruptError struct {
	Dir   string
	Cause error
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("data directory %s is corrupt (%s): check the disk and replace the node: "+
		"run `etcdctl member remove` and `etcdctl member add`, move the corrupt --data-dir aside, and restart with "+
		"`--initial-cluster-state=existing` (a node that was added with --join needs only the removal); "+
		"if there is no quorum without this node, run `pontoon salvage`",
		e.Dir, e.cause())
}

func (e *CorruptError) cause() string { return firstLine(e.Cause) }

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n") // Pebble's second line is for programs
	return line
}

func (e *CorruptError) Unwrap() error { return e.Cause }

// corrupt returns a *CorruptError for stored data that breaks a rule.
func (e *Engine) corrupt(format string, args ...any) error {
	return &CorruptError{Dir: e.dir, Cause: fmt.Errorf(format, args...)}
}

// wrap converts an error of Pebble into a type of this package, if there is one for it.
func (e *Engine) wrap(err error) error {
	switch _, damaged := errors.AsType[*CorruptError](err); {
	case err == nil || damaged:
		return err
	case pebble.IsCorruptionError(err) && e.Damage.enabled.Load() && e.started.Load() && e.Err() == nil:
		return damageError{&CorruptError{Dir: e.dir, Cause: err}}
	case pebble.IsCorruptionError(err):
		return &CorruptError{Dir: e.dir, Cause: err}
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("%w (%w)", ErrNoSpace, err)
	}
	return err
}

// isIOError reports whether the file system failed, which says nothing about the content of the files.
func isIOError(err error) bool {
	var (
		path  *fs.PathError
		errno syscall.Errno
	)
	return (errors.As(err, &path) || errors.As(err, &errno)) && !errors.Is(err, fs.ErrNotExist)
}

// openError classifies an error from opening a directory. Pebble marks only some of its complaints about
// files as corruption, so everything counts as corruption unless it is known to be something else.
func openError(dir string, err error) error {
	var (
		corrupt *CorruptError
		format  *FormatError
	)
	switch {
	case err == nil, errors.As(err, &corrupt), errors.As(err, &format):
		return err
	case !isIOError(err):
		return &CorruptError{Dir: dir, Cause: err}
	case errors.Is(err, syscall.ENOSPC) && !errors.Is(err, ErrNoSpace):
		err = fmt.Errorf("%w (%w)", ErrNoSpace, err)
	}
	return fmt.Errorf("failed to open data directory %s: %w", dir, err)
}
