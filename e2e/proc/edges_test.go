package proc

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// TestUnitForEtcd: etcd's systemd unit starts /usr/bin/etcd without flags, with a file of variables. Images
// add variables that are no settings, and files from Windows end their lines with CR.
func TestUnitForEtcd(t *testing.T) {
	bin := binary(t)
	for _, name := range []string{"etcd", "pontoon"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			called := filepath.Join(dir, name)
			if err := os.Symlink(bin, called); err != nil {
				t.Fatal(err)
			}
			c, err := NewCluster(called, dir, 1)
			if err != nil {
				t.Fatal(err)
			}
			n := c.Nodes[0]
			cmd := exec.Command(called)
			cmd.Env = []string{"ETCD_VERSION=3.4.1", "ETCD_IMAGE=quay.io/coreos/etcd", "ETCD_NAME=\"n1\"\r", "ETCD_DATA_DIR=" + n.Dir + "\r",
				"ETCD_LISTEN_CLIENT_URLS=" + n.Client, "ETCD_ADVERTISE_CLIENT_URLS=" + n.Client, "ETCD_LISTEN_PEER_URLS=" + n.Peer,
				"ETCD_INITIAL_ADVERTISE_PEER_URLS=" + n.Peer, "ETCD_INITIAL_CLUSTER=n1=" + n.Peer + "/"}
			if err := n.run(cmd); err != nil {
				t.Fatal(err)
			}
			defer c.Stop()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := n.WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(filepath.Join(n.Dir, "data")); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestProbesWithoutMajority: two of three nodes are stopped. The third is healthy and can serve nothing. A
// restart would not help, and clients should use another node.
func TestProbesWithoutMajority(t *testing.T) {
	t.Parallel()
	c, ctx := start(t, binary(t), 3)
	for _, n := range c.Nodes[1:] {
		if err := n.signal(syscall.SIGKILL, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	probe := func(path string) string {
		client := http.Client{Timeout: 10 * time.Second}
		defer client.CloseIdleConnections()
		began := time.Now()
		resp, err := client.Get(c.Nodes[0].Client + path)
		if err != nil {
			return err.Error()
		}
		_ = resp.Body.Close()
		if took := time.Since(began); took > 5*time.Second { // 2 s on an idle machine
			return fmt.Sprintf("%d after %v", resp.StatusCode, took)
		}
		return fmt.Sprint(resp.StatusCode)
	}
	for probe("/readyz") != "503" { // leases of the sequencer have to expire first
		if ctx.Err() != nil {
			t.Fatalf("/readyz: %s", probe("/readyz"))
		}
		time.Sleep(100 * time.Millisecond)
	}
	check := func(when string) {
		for path, want := range map[string]string{
			"/livez": "200", "/readyz": "503", "/health": "503", "/health?serializable=true": "200", "/metrics": "200",
		} {
			if got := probe(path); got != want {
				t.Errorf("%s %s: %s, want %s", path, when, got, want)
			}
		}
	}
	check("without a majority")
	// A restart changes nothing of it: what kills a pod that does not answer would never let it wait for
	// the others.
	if err := c.Nodes[0].Kill(); err != nil {
		t.Fatal(err)
	}
	if err := c.Nodes[0].Start(); err != nil {
		t.Fatal(err)
	}
	for began := time.Now(); probe("/livez") != "200" && time.Since(began) < 10*time.Second; {
		time.Sleep(50 * time.Millisecond)
	}
	check("after a restart without a majority")
	if err := c.Nodes[1].Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.Nodes[0].WaitReady(ctx); err != nil {
		t.Errorf("with a majority again: %v", err)
	}
}
