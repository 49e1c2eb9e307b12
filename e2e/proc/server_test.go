package proc

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// TestServerRefusals starts real servers with configurations that cannot work. Each has to end by itself,
// with an exit code other than 0 and one line that says what to do.
func TestServerRefusals(t *testing.T) {
	bin, dir := binary(t), t.TempDir()
	c, ctx := start(t, bin, 1)
	running := c.Nodes[0]
	for { // it serves before it logs that
		log, err := os.ReadFile(running.Log)
		if err == nil && strings.Contains(string(log), `"msg":"ready to serve client requests"`) {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("etcd's ready line is missing (%v):\n%s", err, log)
		}
		time.Sleep(10 * time.Millisecond)
	}

	free := func() string { return "http://127.0.0.1:0" }
	start := func(args ...string) (string, int) {
		cmd := exec.CommandContext(ctx, bin, append([]string{"server", "--log-level", "fatal"}, args...)...)
		out, _ := cmd.CombinedOutput()
		return string(out), cmd.ProcessState.ExitCode()
	}
	on := func(dataDir string, more ...string) []string {
		return append([]string{"--data-dir", dataDir, "--listen-client-urls", free(), "--advertise-client-urls", free(),
			"--listen-peer-urls", free()}, more...)
	}
	refuse := func(what string, args []string, want string) {
		t.Helper()
		out, code := start(args...)
		if code == 0 || !strings.HasPrefix(out, "pontoon: ") || strings.Count(out, "\n") != 1 || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d, want one line with %q; got:\n%s", what, code, want, out)
		}
	}
	refuse("a busy port", []string{"--data-dir", dir + "/x", "--listen-client-urls", running.Client, "--advertise-client-urls",
		running.Client, "--listen-peer-urls", free()}, "is in use; stop the process that uses it")
	refuse("a locked directory", on(running.Dir), running.Dir)
	refuse("contradictory flags", on(dir+"/x", "--initial-cluster", "other=http://127.0.0.1:1"), "--initial-cluster: does not list this node")

	if err := running.Stop(20 * time.Second); err != nil {
		t.Fatal(err)
	}
	if code := running.ExitCode(); code != 0 {
		t.Errorf("a node that is asked to stop exits with %d:\n%s", code, running.LogTail(5))
	}
	if err := os.MkdirAll(dir+"/etcd/member/wal", 0o700); err != nil {
		t.Fatal(err)
	}
	refuse("etcd's data", on(dir+"/etcd"), "has the data of an etcd member")
	if entries, err := os.ReadDir(dir + "/x"); err == nil && len(entries) > 0 {
		t.Errorf("a refused start left %d files behind", len(entries))
	}
}
