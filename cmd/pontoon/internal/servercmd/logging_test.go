package servercmd

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
)

// TestLogRotation: the file in --log-outputs is followed by a new one when it is full. What etcd refuses is
// refused.
func TestLogRotation(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "node.log")
	for _, tc := range []struct {
		outputs, config string
		err             string
		files           int // afterwards
	}{
		{file, `{"maxsize": 1, "maxbackups": 2}`, "", 3},
		{"stderr," + file, `{}`, "", 1},
		{"stderr", `{}`, "requires exactly one file", 0},
		{file + "," + file + "2", `{}`, "requires exactly one file", 0},
		{file, `{"maxsize": "large"}`, "--log-rotation-config-json", 0},
		{file, `maxsize=1`, "--log-rotation-config-json", 0},
		{file, `{"maxsize": -1}`, "must not be negative", 0},
		{dir, `{}`, "--log-outputs", 0},
	} {
		old, err := filepath.Glob(filepath.Join(dir, "*"))
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range old {
			if err := os.Remove(f); err != nil {
				t.Fatal(err)
			}
		}
		o := newServerOptions()
		args := []string{"--enable-log-rotation", "--log-outputs=" + tc.outputs}
		args = append(args, "--log-rotation-config-json="+tc.config)
		if err := o.flags.Parse(args); err != nil {
			t.Fatal(err)
		}
		log, err := o.log.open()
		if tc.err != "" {
			if err == nil || !strings.Contains(err.Error(), tc.err) {
				t.Errorf("%s with %s: %v, want %s", tc.outputs, tc.config, err, tc.err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s with %s: %v", tc.outputs, tc.config, err)
			continue
		}
		if tc.files > 1 {
			for i := range 50 {
				log.Info("line "+strings.Repeat("x", i), zap.String("long", strings.Repeat("x", 60<<10)))
			}
		}
		log.Close()
		if all, err := os.ReadDir(dir); err != nil || len(all) != tc.files {
			t.Errorf("%s with %s: %d files, %v", tc.outputs, tc.config, len(all), err)
		}
	}
}

// TestRotationRemovesOlderNames: maxbackups also counts the files that etcd or an earlier release has rotated.
func TestRotationRemovesOlderNames(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{
		"node-2026-01-01T00-00-00.000.log.gz", "node-2026-01-02T00-00-00.000.log",
		"node-2026-01-03T00-00-00.000.log", "node-notes.log",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	o := logOptions{
		level: "info", format: "json", outputs: []string{filepath.Join(dir, "node.log")},
		rotate: true, rotation: `{"maxbackups": 1}`,
	}
	log, err := o.open()
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	log.Info("started")
	const want = "node-2026-01-03T00-00-00.000-size.log node-notes.log node.log"
	for begun := time.Now(); ; time.Sleep(10 * time.Millisecond) { // they are removed in the background
		names, err := fs.Glob(os.DirFS(dir), "*")
		if strings.Join(names, " ") == want {
			return
		}
		if time.Since(begun) > 20*time.Second {
			t.Fatalf("the files are %v, %v; want %s", names, err, want)
		}
	}
}

func TestErrorsHaveNoStackTrace(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	log, err := (&logOptions{level: "info", format: "json", outputs: []string{path}}).open()
	if err != nil {
		t.Fatal(err)
	}
	log.Error("rejected a connection from a peer")
	log.Close()
	if text, err := os.ReadFile(path); !strings.Contains(string(text), "rejected") || strings.Contains(string(text), "stacktrace") {
		t.Errorf("got %s, %v", text, err)
	}
}
