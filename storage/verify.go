package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"go.uber.org/zap"
)

// corruptName is a file that marks a directory in which a running engine has found corruption. It holds the
// cause. Open does not read every table block, so it would not find the corruption again.
const corruptName = "CORRUPT"

// markCorrupt makes every later Open fail.
func (e *Engine) markCorrupt() {
	c := e.corruption.Load()
	if c == nil {
		return
	}
	e.marked.Do(func() {
		if err := replaceFile(e.fs, e.dir, corruptName, strings.NewReader(c.cause()+"\n")); err != nil {
			e.log.Error("failed to mark the data directory as corrupt; do not restart this node", zap.Error(err))
		}
	})
}

// verifier checks an engine's files before Pebble opens them. It changes nothing, so a failed check fails
// again at the next start, and passes once the right file is back.
type verifier struct {
	fs  vfs.FS
	dir string
	// tolerateTable reports whether a table that fails its check can stay.
	tolerateTable func(name string) bool

	// These are set by load.
	sums     *sums
	names    []string
	manifest string // name of the current one
	firstWAL uint64 // set by checkManifest
}

// verify checks all files. It returns the checksums that still apply.
func verify(f vfs.FS, dir string, tolerateTable func(name string) bool) (*sums, error) {
	v := &verifier{fs: f, dir: dir, tolerateTable: tolerateTable}
	for _, check := range []func() error{v.checkMark, v.load, v.checkManifest, v.checkTables} {
		if err := check(); err != nil {
			return nil, err
		}
	}
	for _, num := range v.liveWALs() {
		if _, err := v.checkWAL(num); err != nil {
			return nil, err
		}
	}
	if !slices.ContainsFunc(v.names, isWAL) {
		return nil, v.corrupt("the WAL is missing")
	}
	return v.sums, nil
}

func (v *verifier) corrupt(format string, args ...any) error {
	return &CorruptError{Dir: v.dir, Cause: fmt.Errorf(format, args...)}
}

func (v *verifier) path(name string) string { return v.fs.PathJoin(v.dir, name) }

func (v *verifier) checkMark() error {
	cause, err := readFile(v.fs, v.path(corruptName))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return v.corrupt("found by an earlier run: %.300s", bytes.TrimSpace(cause))
}

// load reads the directory. The checksum file comes last, so that salvage can continue without it.
func (v *verifier) load() (err error) {
	if v.names, err = v.fs.List(v.dir); err != nil {
		return err
	}
	desc, err := pebble.Peek(v.dir, v.fs)
	switch {
	case err != nil:
		return err
	case !desc.Exists:
		return v.corrupt("the file marker.manifest.* is missing")
	case desc.FormatMajorVersion == pebble.FormatDefault:
		return v.corrupt("the file marker.format-version.* is missing")
	}
	v.manifest = v.fs.PathBase(desc.ManifestFilename)
	v.sums, err = readSums(v.fs, v.dir)
	return err
}

// read calls f with a file of the directory.
func (v *verifier) read(name string, f func(io.Reader) error) error {
	file, err := v.fs.Open(v.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return v.corrupt("%s is missing", name)
	}
	if err != nil {
		return err
	}
	return errors.Join(f(file), file.Close())
}

// checkLog checks a WAL or MANIFEST against its synced extent, which may be empty, and against itself.
// Afterwards scan.valid is the length of the prefix that can be trusted.
func (v *verifier) checkLog(name string, want extent, scan *chunkScan) error {
	var got extent
	err := v.read(name, func(r io.Reader) error {
		return scan.run(io.TeeReader(r, prefixWriter{&got, want.length}))
	})
	switch {
	case err != nil:
		return err
	case got.head != want.head:
		scan.valid = 0
		return v.corrupt("%s does not start with the data that was synced to it", name)
	case scan.synced:
		return v.corrupt("%s has an invalid record at offset %d, followed by later writes", name, scan.valid)
	case got.length < want.length:
		return v.corrupt("%s has %d bytes, but %d were synced", name, got.length, want.length)
	case got.crc == want.crc:
		return nil
	case scan.valid >= want.length: // valid chunks, but not the ones that were written
		scan.valid = 0
	}
	return v.corrupt("%s has a checksum mismatch after offset %d, within its %d synced bytes", name, scan.valid, want.length)
}

// prefixWriter extends an extent up to a length.
type prefixWriter struct {
	*extent
	limit int64
}

func (w prefixWriter) Write(p []byte) (int, error) {
	w.extend(p[:min(int64(len(p)), w.limit-w.length)])
	return len(p), nil
}

func (v *verifier) checkManifest() error {
	want := v.sums.manifest
	switch num, _ := fileNumber(v.manifest); {
	case num < want.num:
		return v.corrupt("the marker names %s, but MANIFEST-%06d has replaced it", v.manifest, want.num)
	case num > want.num:
		// The checksum file lags, or a release that does not update it has run here. That one may have reused
		// the numbers of tables which never became live.
		want = extent{}
		clear(v.sums.tables)
	}
	if err := v.checkLog(v.manifest, want, &chunkScan{format: manifestChunks}); err != nil {
		return err
	}
	err := v.read(v.manifest, func(r io.Reader) (err error) {
		v.firstWAL, err = firstLiveWAL(r)
		return err
	})
	v.sums.wals = slices.DeleteFunc(v.sums.wals, func(x extent) bool { return x.num < v.firstWAL })
	return err
}

// checkTables finds tables that were replaced by others of the same size. Pebble notices missing tables and
// wrong sizes, and Engine.checkBlobFiles does so for blob files.
func (v *verifier) checkTables() error {
	blobs := map[string]bool{}
	for _, name := range v.names {
		blobs[name] = isBlob(name)
	}
	nameOf := func(num uint64) string {
		if blobs[blobName(num)] {
			return blobName(num)
		}
		return tableName(num)
	}
	nums := slices.Sorted(maps.Keys(v.sums.tables))
	found, errs := make([]uint32, len(nums)), make([]error, len(nums))
	var reads diskread.Pool // a large store has thousands of tables
	reads.Go(diskread.Flow{}, len(nums), func(i int) { found[i], errs[i] = tableSum(v.fs, v.path(nameOf(nums[i]))) }, nil)
	reads.Close()
	for i, num := range nums {
		name, sum, err := nameOf(num), found[i], errs[i]
		switch {
		case errors.Is(err, fs.ErrNotExist):
			delete(v.sums.tables, num)
		case err != nil && !isBadBlock(err):
			return err
		case sum != v.sums.tables[num] && !v.tolerateTable(name):
			return v.corrupt("%s has a checksum mismatch", name)
		}
	}
	return nil
}

// liveWALs returns the numbers of the WALs that Pebble has to replay, in order. Some may be missing.
func (v *verifier) liveWALs() (nums []uint64) {
	for _, x := range v.sums.wals {
		nums = append(nums, x.num)
	}
	for _, name := range v.names {
		if num, ok := fileNumber(name); ok && isWAL(name) && num >= v.firstWAL {
			nums = append(nums, num)
		}
	}
	slices.Sort(nums)
	return slices.Compact(nums)
}

// checkWAL also returns the length of the prefix that can be trusted.
func (v *verifier) checkWAL(num uint64) (valid int64, err error) {
	var want extent
	if i := slices.IndexFunc(v.sums.wals, func(x extent) bool { return x.num == num }); i >= 0 {
		want = v.sums.wals[i]
	}
	scan := &chunkScan{format: walChunks, num: num, unlisted: want.length == 0}
	err = v.checkLog(walName(num), want, scan)
	return scan.valid, err
}
