package checkout

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// The commits that count as released. Their data must keep working, and so must the manual of the latest.
const (
	Release1  = "a434c06"
	Release2  = "9a48ee3"
	Release3  = "daeb9e6"
	Release4  = "3423e6a"
	Release5  = "504b7af"
	Release6  = "4d33b2f"
	Release7  = "ba5d6e1"
	Release8  = "21e2143"
	Release9  = "c97eb30"
	Release10 = "b843255"

	// Latest is the only release from which a rolling upgrade is supported.
	Latest = Release10
)

// Releases returns all released commits, oldest first.
func Releases() []string {
	return []string{Release1, Release2, Release3, Release4, Release5, Release6, Release7, Release8, Release9, Release10}
}

// ErrNoHistory means that a released commit is missing from a shallow clone.
var ErrNoHistory = errors.New("the commit is not in this clone: fetch it with git fetch --unshallow")

// Export writes the source tree of a commit into a new directory below dir, and returns that directory.
func Export(commit, dir string) (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	if run(root, "git", "cat-file", "-e", commit+"^{commit}") != nil {
		return "", fmt.Errorf("release %s: %w", commit, ErrNoHistory)
	}
	archive, source := filepath.Join(dir, commit+".tar"), filepath.Join(dir, commit)
	if err := os.Mkdir(source, 0o700); err != nil {
		return "", err
	}
	if err := run(root, "git", "archive", "--output", archive, commit); err != nil {
		return "", err
	}
	return source, run(source, "tar", "-xf", archive)
}

// Build returns the pontoon binary of a commit. It never changes, so it is kept in the user's cache. dir is
// for temporary files.
func Build(commit, dir string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = dir
	}
	bin := filepath.Join(cache, "pontoon-test", commit, "pontoon")
	if _, err := os.Stat(bin); err == nil {
		return bin, nil
	}
	source, err := Export(commit, dir)
	if err != nil {
		return "", err
	}
	// Another test may be building it too, so the binary gets its name only when it is complete.
	part := fmt.Sprintf("%s.%d", bin, os.Getpid())
	if err := run(source, "go", "build", "-o", part, "./cmd/pontoon"); err != nil {
		return "", err
	}
	return bin, os.Rename(part, bin)
}

func run(dir, name string, args ...string) error {
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, out)
	}
	return nil
}
