package proc

import (
	"context"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// built is the binary that all tests of this package run. The first one builds it.
var built = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "pontoon-proc-")
	if err != nil {
		return "", err
	}
	builtIn = dir
	return Build(dir)
})

var builtIn string

func TestMain(m *testing.M) {
	code := m.Run()
	if builtIn != "" {
		_ = os.RemoveAll(builtIn)
	}
	os.Exit(code)
}

// binary returns the path of the built binary. Every test that needs it is a long test.
func binary(t *testing.T) string {
	t.Helper()
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("real processes; not with -short")
	}
	bin, err := built()
	if err != nil {
		t.Fatal(err)
	}
	return bin
}

// start starts n nodes of a binary and waits until they serve. They end with the test. The context is the
// test's, and ends after three minutes.
func start(t *testing.T, bin string, n int, args ...string) (*Cluster, context.Context) {
	t.Helper()
	c, err := NewCluster(bin, t.TempDir(), n, args...)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	t.Cleanup(c.Stop)
	if err := c.Start(ctx); err != nil {
		t.Fatal(err)
	}
	return c, ctx
}

// TestStartReportsExitedNode checks that the harness names a node that exits during bootstrap, instead of
// waiting for the others, which cannot become ready without it.
func TestStartReportsExitedNode(t *testing.T) {
	c, err := NewCluster(binary(t), t.TempDir(), 2)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	c.Nodes[1].args = append(c.Nodes[1].args, "--no-such-flag")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.Start(ctx); err == nil || !strings.Contains(err.Error(), "n2 has ended by itself") {
		t.Errorf("Start returned %v, want the exit of n2", err)
	}
}
