package proc

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// awaitStatus waits until pontoon cluster status prints all texts.
func awaitStatus(t *testing.T, n *Node, texts ...string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Second) {
		out, _ := exec.Command(n.bin, "cluster", "status", "--endpoints", n.Client).CombinedOutput() // a problem is exit code 3
		if !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(out), text) }) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("expected %q in the status of %s:\n%s", texts, n.Name, out)
		}
	}
}

// TestUnreadStderr: a node whose stderr is a full pipe waits for its peer, connects to it, and exits after a fatal error.
// Status explains each stage, and the log file has the error.
func TestUnreadStderr(t *testing.T) {
	t.Parallel()
	c, _ := start(t, binary(t), 2)
	c.Stop()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	r, w, err := os.Pipe()
	must(err)
	defer r.Close()
	defer w.Close()
	for written := 1; written > 0; {
		must(w.SetWriteDeadline(time.Now().Add(200 * time.Millisecond)))
		written, _ = w.Write(make([]byte, 1<<20))
	}
	n, peer := c.Nodes[0], c.Nodes[1]
	n.AddFlags("--log-outputs", "stderr,stdout")
	cmd := exec.Command("sh", append([]string{"-c", `exec "$0" "$@" 2>&3`, n.bin}, n.args...)...)
	cmd.ExtraFiles = []*os.File{w}
	must(n.run(cmd))
	awaitStatus(t, n, "n1 is starting", "connection refused")
	must(peer.Start())
	awaitStatus(t, peer, "2, 2 live", "n1: failed to write the log: stderr")

	must(os.RemoveAll(filepath.Join(n.Dir, "placement")))
	select {
	case <-n.done:
	case <-time.After(time.Minute):
		t.Fatal("the node still runs without its directory")
	}
	if log := n.LogTail(50); n.ExitCode() != 1 || !strings.Contains(log, "while in use") {
		t.Errorf("exit code %d:\n%s", n.ExitCode(), log)
	}
}
