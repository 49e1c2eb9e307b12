package compat

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// removedPeer is recorded in the data of n3.
const removedPeer = "http://127.0.0.1:23803"

// checkMembers starts the node that was removed while it was stopped. It has to exit, and must not become a member again.
func (c *cluster) checkMembers() {
	port, err := proc.FreePort()
	must(c.t, err)
	client := fmt.Sprint("http://127.0.0.1:", port)
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, c.bin, "server", "--name", "n3", "--data-dir", filepath.Join(c.dir, "n3"),
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", removedPeer, "--initial-advertise-peer-urls", removedPeer, "--join", "127.0.0.1:23800").CombinedOutput()
	if ctx.Err() != nil || !bytes.Contains(out, []byte("was removed")) {
		c.t.Errorf("n3 does not exit as removed: %v\n%s", err, out)
	}
	got, want := withoutClientURLs(c.run(*etcdctl, "member", "list")), withoutClientURLs(c.read("members.txt"))
	if len(want) == 0 || !slices.Equal(got, want) {
		c.t.Errorf("the members differ:\n got %q\nwant %q", got, want)
	}
}

// withoutClientURLs returns the lines of etcdctl's member list. The nodes of the test serve clients on any free ports.
func withoutClientURLs(list []byte) (members []string) {
	const clientURLs = 4
	for line := range strings.Lines(string(list)) {
		members = append(members, strings.Join(slices.Delete(strings.Split(line, ", "), clientURLs, clientURLs+1), ", "))
	}
	return members
}
