// Package fsync makes changes of directories durable.
package fsync

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Dir syncs a directory, so that the files created, renamed or removed in it stay so after a crash.
func Dir(disk vfs.FS, path string) error {
	d, err := disk.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
