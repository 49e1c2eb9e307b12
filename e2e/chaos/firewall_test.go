package chaos

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
)

// firewall stands in front of the peer port of every node, and silently drops what passes over the
// connections that one node opens to another.
type firewall struct {
	nodes   []*proc.Node
	wg      sync.WaitGroup
	blocked sync.Map // by the index of the node that accepts: the pid of the node that dials
}

// newFirewall must be called before the cluster starts, so that it is closed after the cluster has stopped.
func newFirewall(t *testing.T, c *proc.Cluster) *firewall {
	f := &firewall{nodes: c.Nodes}
	t.Cleanup(f.wg.Wait)
	for i, n := range c.Nodes {
		behind := testport.Addr(t)
		n.AddFlags("--listen-peer-urls", "http://"+behind)
		l, err := net.Listen("tcp", strings.TrimPrefix(n.Peer, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		f.wg.Go(func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				f.wg.Go(func() { f.pass(conn, i, behind) })
			}
		})
	}
	return f
}

// block drops the connections that node from opens to node to, from now on. A node can have one such
// rule.
func (f *firewall) block(from, to int) { f.blocked.Store(to, f.nodes[from].PID()) }

func (f *firewall) pass(from net.Conn, node int, addr string) {
	defer func() { _ = from.Close() }()
	matches := sync.OnceValue(func() bool {
		pid, _ := f.blocked.Load(node)
		return dialed(pid.(int), from)
	})
	to, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	forward := func(dst, src net.Conn) {
		_, _ = io.Copy(writerFunc(func(b []byte) (int, error) {
			if _, ruled := f.blocked.Load(node); ruled && matches() {
				return len(b), nil
			}
			return dst.Write(b)
		}), src)
		_ = dst.Close()
	}
	f.wg.Go(func() { forward(from, to) })
	forward(to, from)
}

type writerFunc func([]byte) (int, error)

func (w writerFunc) Write(b []byte) (int, error) { return w(b) }

// dialed reports whether a process has opened an accepted loopback connection.
// All nodes dial from the same address, so only the owner of the socket tells them apart.
func dialed(pid int, conn net.Conn) bool {
	port := func(a net.Addr) string { return fmt.Sprintf(":%04X", a.(*net.TCPAddr).Port) }
	table, _ := os.ReadFile("/proc/net/tcp")
	socket := "none"
	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); len(f) > 9 &&
			strings.HasSuffix(f[1], port(conn.RemoteAddr())) && strings.HasSuffix(f[2], port(conn.LocalAddr())) {
			socket = "socket:[" + f[9] + "]"
		}
	}
	fds, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	return slices.ContainsFunc(fds, func(fd string) bool {
		target, _ := os.Readlink(fd)
		return target == socket
	})
}
