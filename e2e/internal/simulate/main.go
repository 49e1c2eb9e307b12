// Command simulate runs go test with a modified Go runtime, in which a seed determines every step of a simulation.
// The modifications are a build overlay (overlay.go), so the installed toolchain stays as it is.
//
//	go run ./e2e/internal/simulate [PACKAGE] [FLAGS OF GO TEST]
//
// Without a package, it runs TestSwarm in e2e/sim, or the simulations that -run selects:
//
//	go run ./e2e/internal/simulate -sim.seeds=100
//	go run ./e2e/internal/simulate -sim.seed=7 -sim.log
//
// The files of an -overlay=FILE are added to the overlay.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

const simPackage = "github.com/pontoon-kv/pontoon/e2e/sim"

// buildFlags come first, so that the command line overrides them. With -trimpath, checkouts share the build cache.
var buildFlags = []string{"-trimpath", "-gcflags=all=-dwarf=false", "-vet=off", "-tags=invariants,replay"}

func main() {
	signal.Notify(make(chan os.Signal, 1), os.Interrupt) // go test gets it too, and run then removes the overlay
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "simulate:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	root, cache := output("go", "env", "GOROOT"), output("go", "env", "GOMODCACHE")
	if root == "" || strings.HasPrefix(root, cache) {
		return errors.New("failed to find an installed Go toolchain: overlays cannot modify one that GOTOOLCHAIN has " +
			"downloaded; install Go from https://go.dev/dl and put it on PATH")
	}
	texts, err := editToolchain(filepath.Join(root, "src"))
	if err != nil {
		return err
	}
	var extra string
	args = slices.DeleteFunc(args, func(arg string) bool {
		path, ok := strings.CutPrefix(arg, "-overlay=")
		if ok {
			extra = path
		}
		return ok
	})
	dir, err := os.MkdirTemp("", "pontoon-overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlay, err := writeOverlay(dir, texts, extra)
	if err != nil {
		return fmt.Errorf("failed to write the overlay: %w", err)
	}
	cmd := exec.Command("go", slices.Concat([]string{"test", "-overlay=" + overlay}, buildFlags, testArgs(args))...)
	cmd.Env = append(os.Environ(), "SIM_COMMIT="+cmp.Or(output("git", "describe", "--always", "--dirty"), "unknown"))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

// testArgs adds the defaults to the command line.
func testArgs(args []string) []string {
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		return args
	}
	defaults := []string{simPackage}
	if !slices.Contains(args, "-c") {
		// The modified runtime reports one CPU, so that runs do not depend on the machine.
		defaults = append(defaults, "-run=^TestSwarm$", "-count=1", "-timeout=24h", fmt.Sprint("-sim.procs=", runtime.GOMAXPROCS(0)))
	}
	return append(defaults, args...)
}

// output returns what a command prints, or "" if it fails.
func output(name string, args ...string) string {
	out, _ := exec.Command(name, args...).Output()
	return strings.TrimSpace(string(out))
}
