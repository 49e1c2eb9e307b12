// Package checkout locates the source tree, for tests and benchmarks that build programs from it.
package checkout

import (
	"fmt"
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
