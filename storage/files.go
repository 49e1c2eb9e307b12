package storage

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/fsync"
)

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
