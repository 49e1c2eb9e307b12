package diskmodel

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Read is an access to a table or blob file. Opening the file is a read of no bytes.
type Read struct {
	Path          string
	Offset, Bytes int64
}

// Covers reports whether the read includes a byte of a file.
func (r Read) Covers(path string, offset int64) bool {
	return r.Path == path && r.Offset <= offset && offset < r.Offset+r.Bytes
}

// FailReads returns a file system in which a Read fails if fail returns an error for it.
func FailReads(inner vfs.FS, fail func(Read) error) vfs.FS { return &faultyFS{inner, fail} }

type faultyFS struct {
	vfs.FS
	fail func(Read) error
}

func (fs *faultyFS) Unwrap() vfs.FS { return fs.FS }

func (fs *faultyFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(path, opts...)
	if err != nil || !strings.HasSuffix(path, ".sst") && !strings.HasSuffix(path, ".blob") {
		return f, err
	}
	if err := fs.fail(Read{Path: path}); err != nil {
		_ = f.Close() // nothing was written
		return nil, err
	}
	return &faultyFile{f, fs, path}, nil
}

type faultyFile struct {
	vfs.File
	fs   *faultyFS
	path string
}

func (f *faultyFile) ReadAt(p []byte, off int64) (int, error) {
	if err := f.fs.fail(Read{f.path, off, int64(len(p))}); err != nil {
		return 0, err
	}
	return f.File.ReadAt(p, off)
}
