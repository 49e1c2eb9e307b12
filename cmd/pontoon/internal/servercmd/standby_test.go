package servercmd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"go.uber.org/zap"
)

// TestRemovedFile: a removed node exits only if its next start will stand by, instead of joining again.
func TestRemovedFile(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // standing by ends at once
	dir := t.TempDir()
	run, data := filepath.Join(dir, "run"), filepath.Join(dir, "data")
	o := newServerOptions()
	if err := o.flags.Parse([]string{
		"--removed-file", filepath.Join(run, "removed"), "--data-dir", data, "--log-level=error",
		"--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0",
	}); err != nil {
		t.Fatal(err)
	}
	if err := o.retire(ctx, zap.NewNop()); err != nil {
		t.Fatalf("without the file's directory: %v", err)
	}
	if err := os.Mkdir(run, 0o700); err != nil {
		t.Fatal(err)
	}
	var exit *cli.ExitError
	if err := o.retire(ctx, zap.NewNop()); !errors.As(err, &exit) || exit.Code != 4 {
		t.Fatalf("got %v, want the exit code that the chart's policy expects", err)
	}
	if err := runServer(ctx, o); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(data); err == nil {
		t.Error("the next start has opened a node")
	}
}
