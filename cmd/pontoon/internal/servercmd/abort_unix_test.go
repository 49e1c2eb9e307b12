//go:build unix

package servercmd

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bundle"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// TestCrashAborts: the systemd units do not restart after exit status 2, so only invalid settings may end that way.
func TestCrashAborts(t *testing.T) {
	if how := os.Getenv("PONTOON_TEST_CRASH"); how != "" {
		code := cli.Run(cli.NewRoot(Commands()...), []string{"server", "--heartbeat-interval=0"}, nil, os.Stdout, os.Stderr)
		switch how {
		case "panic":
			go panic("crash")
			select {}
		case "fatal":
			new(sync.Mutex).Unlock()
		}
		os.Exit(code)
	}
	for how, want := range map[string]string{"panic": "signal: abort", "fatal": "signal: abort", "settings": "exit status 2"} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestCrashAborts$")
		cmd.Dir, cmd.Env = t.TempDir(), []string{"PONTOON_TEST_CRASH=" + how}
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %v, want %s\n%.500s", how, err, want, out)
		}
	}
}

// TestLargeCrashIsKept: the restart after a crash with many goroutines does not erase its cause.
func TestLargeCrashIsKept(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, bundle.CrashFile)
	crash := func(cause string) string {
		return "panic: " + cause + "\n\ngoroutine 9 [running]:\n\ngoroutine 1 [select]:\n" +
			strings.Repeat("\ngoroutine 12 [select]:\n", crashMax/20)
	}
	if err := errors.Join(os.WriteFile(path, []byte(crash("first")+crash("last")), 0o600), keepCrash(dir),
		debug.SetCrashOutput(nil, debug.CrashOptions{})); err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(path); len(text) > crashMax || !bytes.Contains(text, []byte("panic: last")) {
		t.Errorf("%d bytes are kept, or the last cause is not among them", len(text))
	}
}
