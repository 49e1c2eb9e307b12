package keyscmd

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
)

const (
	fileBufferBytes = 256 << 10
	// resumeWithin is how long the same command resumes a dump. Later, as in the next night, it must not get a stale revision.
	resumeWithin = 10 * time.Minute
)

// draft is a file that only its owner can read, and that gets its name only when it is complete.
type draft struct {
	*bufio.Writer
	f    *os.File
	path string
}

// newDraft creates a file whose name has the path, the tag, a random number and the extension "part".
func newDraft(path, tag string) (*draft, error) {
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+"."+tag+".*.part")
	if err != nil {
		return nil, fmt.Errorf("failed to create %s: %w", path, err)
	}
	return &draft{Writer: bufio.NewWriterSize(f, fileBufferBytes), f: f, path: path}, nil
}

// close keeps what was written under the temporary name.
func (d *draft) close() error {
	if err := errors.Join(d.Flush(), d.f.Sync(), d.f.Close()); err != nil {
		return fmt.Errorf("failed to write %s: %w", d.path, err)
	}
	return nil
}

// publish gives the file its name, and replaces any other file with that name.
func (d *draft) publish() error {
	if err := d.close(); err != nil {
		return err
	}
	return os.Rename(d.f.Name(), d.path)
}

// discard removes the file, unless it was published.
func (d *draft) discard() {
	_ = d.f.Close()
	_ = os.Remove(d.f.Name())
}

func checkAbsent(path string) error {
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s already exists: choose another path, or remove the file", path)
	}
	return nil
}

// part is the draft that an interrupted dump has left.
type part struct {
	path     string
	dumpID   string
	revision int64
	size     int64
	recent   bool
}

// partTag is the tag of a dump's draft.
func partTag(dumpID string, revision int64) string { return fmt.Sprint(dumpID, ".", revision) }

// findParts returns the drafts of dumps to a path.
func findParts(path string) (parts []part) {
	pattern := regexp.MustCompile(`^\.([0-9a-f]{16})\.(\d+)\.\d+\.part$`)
	dir, base := filepath.Dir(path), filepath.Base(path)
	entries, _ := os.ReadDir(dir) // the creation of the draft reports a missing directory
	for _, entry := range entries {
		suffix, ok := strings.CutPrefix(entry.Name(), base)
		match := pattern.FindStringSubmatch(suffix)
		if !ok || match == nil {
			continue
		}
		revision, _ := strconv.ParseInt(match[2], 10, 64)
		if info, err := entry.Info(); err == nil {
			parts = append(parts, part{
				path: filepath.Join(dir, entry.Name()), dumpID: match[1], revision: revision,
				size: info.Size(), recent: time.Since(info.ModTime()) < resumeWithin,
			})
		}
	}
	return parts
}

// copyTo copies the lines instead of appending to them, because the dump that has written them may still be running.
func (p part) copyTo(w io.Writer) (keyfile.Summary, error) {
	f, err := os.Open(p.path)
	if err != nil {
		return keyfile.Summary{}, err
	}
	defer func() { _ = f.Close() }()
	return keyfile.CopyIntact(w, f)
}
