package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
)

// directory is a Store in a directory, which may be mounted from elsewhere. An object is written to a
// temporary file first. The names of those begin with a dot.
type directory struct{ syscalls }

// Work is divided into steps of these sizes, so that none takes long unless the file system has stalled.
const (
	chunkBytes = 128 << 10
	syncBytes  = 16 << 20
	statBatch  = 128
)

func (d *directory) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

// run is syscalls.do for the first step of an operation.
func (d *directory) run(ctx context.Context, f func() error, release func()) error {
	if err := d.admit(ctx); err != nil {
		return err
	}
	_, err := d.do(ctx, f, release)
	if errors.Is(err, syscall.ENOTDIR) {
		return fmt.Errorf("invalid backup location %s: expected a directory or an s3:// URL: %w", d.root, err)
	}
	return err
}

func (d *directory) exists(ctx context.Context) (bool, error) {
	err := d.run(ctx, func() error {
		_, err := os.Stat(d.root)
		return err
	}, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// Put implements Store.
func (d *directory) Put(ctx context.Context, name string, from io.Reader) error {
	return d.write(ctx, name, from, os.Rename)
}

// PutIfAbsent implements Store.
func (d *directory) PutIfAbsent(ctx context.Context, name string, data []byte) error {
	return d.write(ctx, name, bytes.NewReader(data), func(temporary, path string) error {
		err := os.Link(temporary, path)
		switch {
		case errors.Is(err, fs.ErrExist):
			return ErrExists
		case err != nil:
			return fmt.Errorf("%w: backups need a file system with hard links", err)
		}
		return os.Remove(temporary)
	})
}

// write writes and syncs a temporary file. finish gives it its name.
func (d *directory) write(
	ctx context.Context, name string, from io.Reader, finish func(temporary, path string) error,
) error {
	path := d.path(name)
	var f *os.File
	discard := func() {
		if f != nil {
			_ = f.Close()
			_ = os.Remove(f.Name())
		}
	}
	if err := d.run(ctx, func() (err error) { f, err = create(path); return err }, discard); err != nil {
		return err
	}
	abandoned, err := d.fill(ctx, f, from, discard)
	if err == nil {
		abandoned, err = d.do(ctx, func() error {
			if err := errors.Join(f.Sync(), f.Close()); err != nil {
				return err
			}
			if err := finish(f.Name(), path); err != nil {
				return err
			}
			return syncParent(path)
		}, discard)
	}
	if err != nil && !abandoned {
		_, _ = d.do(ctx, func() error { discard(); return nil }, nil)
	}
	return err
}

// fill copies from a reader to a file. Waiting for the reader does not count as a stall.
func (d *directory) fill(
	ctx context.Context, f *os.File, from io.Reader, release func(),
) (abandoned bool, err error) {
	buf := make([]byte, chunkBytes)
	for unsynced := 0; ctx.Err() == nil; {
		n, readErr := from.Read(buf)
		if readErr != nil && readErr != io.EOF {
			return false, readErr
		}
		abandoned, err = d.do(ctx, func() error {
			if _, err := f.Write(buf[:n]); err != nil {
				return err
			}
			if unsynced += n; unsynced < syncBytes {
				return nil
			}
			unsynced = 0
			return f.Sync()
		}, release)
		if err != nil || readErr == io.EOF {
			return abandoned, err
		}
	}
	return false, ctx.Err()
}

// create makes a temporary file for a path. Delete may remove its directory meanwhile, while that is empty.
func create(path string) (f *os.File, err error) {
	for range 10 {
		if err := makeDir(filepath.Dir(path)); err != nil {
			return nil, err
		}
		f, err = os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
		if !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return f, err
}

// makeDir makes a directory and its parents, and syncs those that it changes.
func makeDir(path string) error {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return nil
	}
	if parent := filepath.Dir(path); parent != path {
		if err := makeDir(parent); err != nil {
			return err
		}
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncParent(path)
}

// syncParent makes a new name durable. Some mounted file systems cannot sync a directory, and need not. A parent
// that the node may not read was not made by it.
func syncParent(path string) error {
	err := fsync.Dir(vfs.Default, filepath.Dir(path))
	if failed, ok := errors.AsType[*fs.PathError](err); ok && failed.Op == "sync" || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return err
}

// Get implements Store.
func (d *directory) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	r := &fileReader{d: d, ctx: ctx}
	err := d.run(ctx, func() (err error) {
		if r.f, err = os.Open(d.path(name)); err != nil {
			return err
		}
		if _, err = r.f.Seek(offset, io.SeekStart); err != nil {
			r.release()
		}
		return err
	}, r.release)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w", d.path(name), ErrNotFound)
	}
	if err != nil {
		return nil, err
	}
	return r, nil
}

// fileReader reads into a buffer of its own, because an abandoned read may still write to it.
type fileReader struct {
	d         *directory
	ctx       context.Context
	f         *os.File
	buf       []byte
	abandoned error // set once a hung read owns f and buf
}

func (r *fileReader) release() { _ = r.f.Close() }

func (r *fileReader) Read(p []byte) (int, error) {
	if err := errors.Join(r.abandoned, r.ctx.Err()); err != nil {
		return 0, err
	}
	size := min(len(p), chunkBytes)
	r.buf = slices.Grow(r.buf[:0], size)[:size]
	n := 0
	abandoned, err := r.d.do(r.ctx, func() (err error) { n, err = r.f.Read(r.buf); return err }, r.release)
	if abandoned {
		r.abandoned = err
		return 0, err
	}
	return copy(p, r.buf[:n]), err
}

func (r *fileReader) Close() error {
	if r.abandoned != nil {
		return nil
	}
	_, err := r.d.do(r.ctx, r.f.Close, nil)
	return err
}

// List implements Store.
func (d *directory) List(ctx context.Context, prefix string, fn func(Object) error) error {
	var entries []fs.DirEntry
	err := d.run(ctx, func() (err error) { entries, err = os.ReadDir(d.path(prefix)); return err }, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // nothing was put there, or it was deleted meanwhile
	}
	if err != nil {
		return err
	}
	// Temporary files, and directories such as .snapshot on some file servers.
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), ".") })
	for batch := range slices.Chunk(entries, statBatch) {
		var files []Object
		if err := d.run(ctx, func() (err error) { files, err = stat(prefix, batch); return err }, nil); err != nil {
			return err
		}
		for _, o := range files {
			if err := fn(o); err != nil {
				return err
			}
		}
	}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		if err := d.List(ctx, path.Join(prefix, e.Name())+"/", fn); err != nil {
			return err
		}
	}
	return nil
}

// stat describes the regular files among the entries of a directory.
func stat(prefix string, entries []fs.DirEntry) (files []Object, err error) {
	for _, e := range entries {
		if !e.Type().IsRegular() {
			continue
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		name := path.Join(prefix, e.Name())
		files = append(files, Object{Name: name, Size: info.Size(), Modified: info.ModTime()})
	}
	return files, nil
}

// Delete implements Store. It leaves no empty directories behind.
func (d *directory) Delete(ctx context.Context, name string) error {
	return d.run(ctx, func() error {
		path := d.path(name)
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for path != d.root {
			if path = filepath.Dir(path); path == d.root || os.Remove(path) != nil { // the directory is not empty
				break
			}
		}
		return nil
	}, nil)
}
