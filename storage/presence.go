package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
)

// Writes and syncs of an open file succeed after it was deleted, or its directory was moved, replaced or unmounted. The
// next start would not find them. So the engine checks that its WAL and its MANIFEST are still at their paths.
const presenceEvery = time.Second

// presence has the files that the engine appends to.
type presence struct {
	job
	files sync.Map // *criticalFile to openFile
}

type openFile struct {
	path string
	info fs.FileInfo // nil if the file system cannot identify files
}

// track adds a file until it is closed.
func (d *disk) track(f *criticalFile, name string) {
	open := openFile{path: d.PathJoin(d.e.dir, name)}
	if d.FS == vfs.Default {
		open.info, _ = os.Stat(open.path) // checkPresence meets the same error
	}
	d.presence.files.Store(f, open)
}

func (d *disk) watchPresence(ctx context.Context) {
	for clock.Sleep(ctx, presenceEvery) {
		for f, open := range d.presence.files.Range {
			gone, err := d.checkPresence(open.(openFile))
			if _, inUse := d.presence.files.Load(f); err == nil || !inUse { // Pebble removes a file after closing it
				continue
			}
			if !gone {
				d.e.Failures.Note(err)
				continue
			}
			d.e.fail(fmt.Errorf("data directory %s or its files were deleted, replaced or unmounted while in use (%w): "+
				"if the original files still exist, put them back and restart; otherwise replace the member", d.e.dir, err))
		}
	}
}

// checkPresence returns an error unless a file is at its path. gone is false if that could not be determined.
func (d *disk) checkPresence(f openFile) (gone bool, err error) {
	var info fs.FileInfo
	if f.info == nil {
		_, err = d.FS.Stat(f.path)
	} else if info, err = os.Stat(f.path); err == nil && !os.SameFile(info, f.info) {
		return true, fmt.Errorf("%s is another file", f.path)
	}
	return errors.Is(err, fs.ErrNotExist), err
}
