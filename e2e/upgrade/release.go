package upgrade

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

// lastRelease is the commit from which clusters are upgraded.
const lastRelease = "a434c06"

var errNoHistory = errors.New("the commit of the last release, " + lastRelease +
	", is not in this clone: get the whole history with git fetch --unshallow")

// buildLast builds the last release from the repository's history. The program never changes, so it stays in
// the user's cache for the next time. dir is for temporary files.
func buildLast(dir string) (bin string, err error) {
	root, err := checkout.Root()
	if err != nil {
		return "", err
	}
	if err := run(root, "git", "cat-file", "-e", lastRelease+"^{commit}"); err != nil {
		return "", errNoHistory
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = dir
	}
	bin = filepath.Join(cache, "pontoon-test", lastRelease, "pontoon")
	if _, err := os.Stat(bin); err == nil {
		return bin, nil
	}
	archive, source := filepath.Join(dir, "source.tar"), filepath.Join(dir, "source")
	if err := os.Mkdir(source, 0o700); err != nil {
		return "", err
	}
	if err := run(root, "git", "archive", "--output", archive, lastRelease); err != nil {
		return "", err
	}
	if err := run(source, "tar", "-xf", archive); err != nil {
		return "", err
	}
	if err := run(source, "go", "build", "-o", "built", "./cmd/pontoon"); err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Dir(bin), 0o700); err != nil {
		return "", err
	}
	// Another test may do the same now. So the program appears under its name only when it is whole.
	part := fmt.Sprintf("%s.%d", bin, os.Getpid())
	if err := run(source, "cp", "built", part); err != nil {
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
