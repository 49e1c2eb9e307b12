// Package checkout locates the source tree, for tests and benchmarks that build programs from it.
package checkout

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// Root returns the directory of the main module.
func Root() (string, error) {
	if _, self, _, _ := runtime.Caller(0); filepath.IsAbs(self) {
		return filepath.Join(filepath.Dir(self), "..", "..", ".."), nil
	}
	// Built with -trimpath: only the working directory tells.
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/pontoon-kv/pontoon").Output()
	if err != nil {
		return "", fmt.Errorf("failed to locate the source tree; run this inside it: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// BinDir returns the directory to build programs into: $TEST_BIN_DIR if it is set, and otherwise dir. go build does not
// link a program again that is up to date, so test runs that share a directory build each program once.
func BinDir(dir string) string { return cmp.Or(os.Getenv("TEST_BIN_DIR"), dir) }
