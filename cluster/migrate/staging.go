package migrate

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// The directories with a node's state, below its data directory.
const (
	EngineDir    = "data"
	PlacementDir = "placement"
	AuditDir     = "audit"
	// ImportDir exists during an import, and after one that did not finish.
	ImportDir = "import"
)

// An import is written to stagingDir. Renaming that to committedDir is the commit point: from then on, any start
// completes the replacement.
const (
	stagingDir     = "migration"
	committedDir   = "migration.committed"
	lockName       = "migration.lock"
	replacedPrefix = "replaced-"
)

// Replace replaces a node's state. fill writes the new one to the data directory that it gets, which is empty. If
// it writes none, only its record counts. The old state is moved aside.
func Replace(dataDir string, log *zap.Logger, fill func(staging string) error) (err error) {
	unlock, err := lock(dataDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	staging := filepath.Join(dataDir, stagingDir)
	if err := os.RemoveAll(staging); err != nil {
		return err
	}
	if err := storage.MakeDir(vfs.Default, staging); err != nil {
		return err
	}
	if err := fill(staging); err != nil {
		return errors.Join(err, os.RemoveAll(staging))
	}
	if err := rename(vfs.Default, staging, filepath.Join(dataDir, committedDir)); err != nil {
		return err
	}
	return complete(dataDir, log)
}

// LastReplaced returns the directory to which Replace has last moved a node's state, or "" if there is none.
func LastReplaced(dataDir string) string {
	entries, _ := os.ReadDir(dataDir) // sorted by name, and so by date
	for _, entry := range slices.Backward(entries) {
		if strings.HasPrefix(entry.Name(), replacedPrefix) {
			return filepath.Join(dataDir, entry.Name())
		}
	}
	return ""
}

// Resume cleans up after a process that was killed in Replace: it completes a committed replacement, and removes
// any other.
func Resume(dataDir string, log *zap.Logger) (err error) {
	if !exists(vfs.Default, filepath.Join(dataDir, lockName)) && !exists(vfs.Default, filepath.Join(dataDir, committedDir)) {
		return nil
	}
	unlock, err := lock(dataDir)
	if err != nil {
		return err
	}
	return errors.Join(complete(dataDir, log), os.RemoveAll(filepath.Join(dataDir, stagingDir)), unlock())
}

func complete(dataDir string, log *zap.Logger) error {
	disk, from := vfs.Default, filepath.Join(dataDir, committedDir)
	if exists(disk, filepath.Join(from, EngineDir)) &&
		(exists(disk, filepath.Join(dataDir, EngineDir)) || exists(disk, filepath.Join(dataDir, PlacementDir))) {
		into, err := MoveAside(disk, dataDir, replacedPrefix)
		if err != nil {
			return err
		}
		log.Warn("moved the node's previous data aside; delete it when you no longer need it", zap.String("old-data", into))
	}
	for _, name := range []string{EngineDir, recordName} {
		if path := filepath.Join(from, name); exists(disk, path) {
			if err := rename(disk, path, filepath.Join(dataDir, name)); err != nil {
				return err
			}
		}
	}
	return os.RemoveAll(from)
}

// lock keeps other processes out: those that migrate too, and a node that still runs.
func lock(dataDir string) (unlock func() error, err error) {
	inUse := func(err error) error {
		return fmt.Errorf("failed to lock %s: %w; stop the other process that uses it, or fix its owner", dataDir, err)
	}
	path := filepath.Join(dataDir, lockName)
	var l io.Closer
	if l, err = vfs.Default.Lock(path); err != nil {
		return nil, inUse(err)
	}
	unlock = func() error { return errors.Join(os.Remove(path), l.Close()) }
	if engine := filepath.Join(dataDir, EngineDir, "LOCK"); exists(vfs.Default, engine) {
		probe, err := vfs.Default.Lock(engine)
		if err == nil {
			err = probe.Close()
		}
		if err != nil {
			return nil, errors.Join(inUse(err), unlock())
		}
	}
	return unlock, nil
}

// MoveAside moves a node's state to a new directory below the data directory, and returns its path. The engine
// moves last, so a start after a crash still finds the reason for the move, and continues it.
func MoveAside(disk vfs.FS, dataDir, prefix string) (into string, err error) {
	first := disk.PathJoin(dataDir, prefix+time.Now().Format(time.DateOnly))
	into = first
	for i := 2; exists(disk, disk.PathJoin(into, EngineDir)); i++ {
		into = fmt.Sprintf("%s-%d", first, i)
	}
	if err := disk.MkdirAll(into, 0o700); err != nil {
		return "", err
	}
	for _, dir := range []string{AuditDir, PlacementDir, EngineDir} {
		if from := disk.PathJoin(dataDir, dir); exists(disk, from) {
			if err := rename(disk, from, disk.PathJoin(into, dir)); err != nil {
				return "", err
			}
		}
	}
	return into, nil
}

func exists(disk vfs.FS, path string) bool {
	_, err := disk.Stat(path)
	return err == nil
}

// rename renames durably.
func rename(disk vfs.FS, from, to string) error {
	if err := disk.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(fsync.Dir(disk, disk.PathDir(to)), fsync.Dir(disk, disk.PathDir(from)))
}
