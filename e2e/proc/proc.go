// Package proc runs the built binary. The nodes of a cluster are real processes, which can be killed and
// started again.
package proc

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/internal/child"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
)

// Build builds the pontoon binary into checkout.BinDir(dir), and returns its path.
func Build(dir string) (string, error) {
	root, err := checkout.Root()
	if err != nil {
		return "", err
	}
	bin := filepath.Join(checkout.BinDir(dir), "pontoon")
	cmd := exec.Command("go", "build", "-o", bin, "./cmd/pontoon")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return bin, nil
}

// FreePort returns a TCP port of the loopback interface. It stays reserved until this process exits, so a
// node finds it free whenever it starts or restarts.
func FreePort() (int, error) {
	port, _, err := testport.Reserve()
	return port, err
}

// Cluster is a cluster whose nodes are processes.
type Cluster struct {
	Nodes []*Node

	dir  string
	bin  string
	args []string
}

// Node is one node. Its name, addresses and directory stay when its process ends.
type Node struct {
	Name   string
	Client string // URL
	Peer   string // URL
	Dir    string
	Log    string // file with the output of all its processes

	bin  string
	args []string

	mu   sync.Mutex
	cmd  *exec.Cmd
	done chan struct{} // closed when cmd has ended
}

// NewCluster prepares n nodes below dir, and starts none. Each gets args. The command line is etcd's, so bin
// may also be an etcd.
func NewCluster(bin, dir string, n int, args ...string) (*Cluster, error) {
	c := &Cluster{dir: dir, bin: bin, args: args}
	var peers, initial []string
	for i := range n {
		node, err := c.newNode(i + 1)
		if err != nil {
			return nil, err
		}
		c.Nodes = append(c.Nodes, node)
		peers = append(peers, node.Peer)
		initial = append(initial, node.Name+"="+peers[i])
	}
	for _, node := range c.Nodes {
		node.args = append(node.args, "--initial-cluster", strings.Join(initial, ","), "--initial-cluster-token", c.token())
		node.args = append(node.args, args...)
	}
	return c, nil
}

// token returns the --initial-cluster-token of all nodes.
func (c *Cluster) token() string { return filepath.Base(c.dir) }

func (c *Cluster) newNode(i int) (*Node, error) {
	client, err := FreePort()
	if err != nil {
		return nil, err
	}
	peer, err := FreePort()
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("n%d", i)
	n := &Node{Name: name, Client: fmt.Sprintf("http://127.0.0.1:%d", client), Peer: fmt.Sprintf("http://127.0.0.1:%d", peer),
		Dir: filepath.Join(c.dir, name), Log: filepath.Join(c.dir, name+".log"), bin: c.bin}
	n.args = []string{
		"--name", n.Name, "--data-dir", n.Dir, "--listen-client-urls", n.Client, "--advertise-client-urls", n.Client,
		"--listen-peer-urls", n.Peer, "--initial-advertise-peer-urls", n.Peer,
	}
	return n, nil
}

// Join starts one more node, which joins the running cluster.
func (c *Cluster) Join() (*Node, error) { return c.JoinWith() }

// JoinWith is Join with more flags for the new node.
func (c *Cluster) JoinWith(flags ...string) (*Node, error) {
	n, err := c.newNode(len(c.Nodes) + 1)
	if err != nil {
		return nil, err
	}
	n.args = append(n.args, "--join", strings.TrimPrefix(c.Nodes[0].Peer, "http://"), "--initial-cluster-token", c.token())
	for i := 0; i < len(c.args); i++ {
		if c.args[i] == "--initial-splits" || c.args[i] == "--replicas" { // only for a new cluster
			i++
			continue
		}
		n.args = append(n.args, c.args[i])
	}
	n.AddFlags(flags...)
	c.Nodes = append(c.Nodes, n)
	return n, n.Start()
}

// Endpoints are the client URLs of all nodes.
func (c *Cluster) Endpoints() (urls []string) {
	for _, n := range c.Nodes {
		urls = append(urls, n.Client)
	}
	return urls
}

// Start starts all nodes and waits until each is ready. It fails as soon as one of them exits.
func (c *Cluster) Start(ctx context.Context) error {
	for _, n := range c.Nodes {
		if err := n.Start(); err != nil {
			return err
		}
	}
	// Nodes wait for each other to bootstrap, so the first to fail has the cause.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error, len(c.Nodes))
	for _, n := range c.Nodes {
		go func() { results <- n.WaitReady(ctx) }()
	}
	var first error
	for range c.Nodes {
		if err := <-results; err != nil && first == nil {
			first = err
			cancel()
		}
	}
	return first
}

// Stop asks all nodes to stop and waits for them. It kills those that take longer than a few seconds.
func (c *Cluster) Stop() {
	var wg sync.WaitGroup
	for _, n := range c.Nodes {
		wg.Go(func() { _ = n.Stop(10 * time.Second) })
	}
	wg.Wait()
}

// Use gives the node another binary, from its next start on.
func (n *Node) Use(bin string) { n.bin = bin }

// AddFlags adds flags to the node's command line, from its next start on. They override earlier ones.
func (n *Node) AddFlags(args ...string) { n.args = append(n.args, args...) }

// Start starts the node's process.
func (n *Node) Start() error { return n.run(exec.Command(n.bin, n.args...)) }

// ImportCommand returns `pontoon import` with the node's flags.
func (n *Node) ImportCommand(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, n.bin, slices.Concat([]string{"import"}, args, n.args)...)
}

// run starts a command as the node's process.
func (n *Node) run(cmd *exec.Cmd) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	log, err := os.OpenFile(n.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = log, log
	// The nodes must not outlive a test that is killed.
	cmd.SysProcAttr = child.Attributes()
	if err := cmd.Start(); err != nil {
		_ = log.Close()
		return err
	}
	done := make(chan struct{})
	n.cmd, n.done = cmd, done
	go func() {
		_ = cmd.Wait()
		_ = log.Close()
		close(done)
	}()
	return nil
}

// WaitReady waits until the node answers /readyz. It fails if the process ends before.
func (n *Node) WaitReady(ctx context.Context) error {
	n.mu.Lock()
	done := n.done
	n.mu.Unlock()
	client := &http.Client{Timeout: time.Second}
	defer client.CloseIdleConnections()
	for {
		if resp, err := client.Get(n.Client + "/readyz"); err == nil {
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-done:
			return fmt.Errorf("%s has ended by itself; the end of its log:\n%s", n.Name, n.LogTail(10))
		case <-ctx.Done():
			return fmt.Errorf("%s is not ready: %w; the end of its log:\n%s", n.Name, ctx.Err(), n.LogTail(10))
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Kill ends the process as kill -9 does, and waits until it has ended.
func (n *Node) Kill() error { return n.signal(syscall.SIGKILL, time.Minute) }

// Stop asks the process to stop, and kills it after a timeout.
func (n *Node) Stop(patience time.Duration) error {
	if err := n.signal(syscall.SIGTERM, patience); err != nil {
		_ = n.Kill()
		return err
	}
	return nil
}

// Pause stops the process where it is, as a hypervisor stops a machine. Resume continues it.
func (n *Node) Pause() { n.tell(syscall.SIGSTOP) }

// Resume ends a Pause.
func (n *Node) Resume() { n.tell(syscall.SIGCONT) }

func (n *Node) tell(sig syscall.Signal) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.cmd != nil {
		_ = n.cmd.Process.Signal(sig) // an error means that it has ended already
	}
}

func (n *Node) signal(sig syscall.Signal, patience time.Duration) error {
	n.mu.Lock()
	cmd, done := n.cmd, n.done
	n.mu.Unlock()
	if cmd == nil {
		return nil
	}
	n.tell(sig)
	select {
	case <-done:
		return nil
	case <-time.After(patience):
		return fmt.Errorf("%s goes on %v after %v", n.Name, patience, sig)
	}
}

// ExitCode returns the exit code of the last process. It is -1 if the process was killed or still runs.
func (n *Node) ExitCode() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	select {
	case <-n.done:
		return n.cmd.ProcessState.ExitCode()
	default:
		return -1
	}
}

// CPU returns the CPU time that the running process has used.
func (n *Node) CPU() (time.Duration, error) {
	n.mu.Lock()
	pid := n.cmd.Process.Pid
	n.mu.Unlock()
	return CPU(pid)
}

// CPU returns the CPU time that a running process has used.
func CPU(pid int) (time.Duration, error) {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	// The second field is the program's name in parentheses, which may contain spaces. User and system time
	// are fields 14 and 15, in hundredths of a second.
	_, rest, _ := strings.Cut(string(raw), ") ")
	fields := strings.Fields(rest)
	if len(fields) < 13 {
		return 0, fmt.Errorf("/proc/%d/stat is too short", pid)
	}
	var sum time.Duration
	for _, f := range fields[11:13] {
		ticks, err := strconv.ParseInt(f, 10, 64)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(ticks) * 10 * time.Millisecond
	}
	return sum, nil
}

// RSS returns the resident memory of the running process in bytes, or 0 if it is not known.
func (n *Node) RSS() int64 {
	n.mu.Lock()
	pid := n.cmd.Process.Pid
	n.mu.Unlock()
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0
	}
	fields := strings.Fields(string(raw))
	if len(fields) < 2 {
		return 0
	}
	pages, _ := strconv.ParseInt(fields[1], 10, 64)
	return pages * int64(os.Getpagesize())
}

// LogTail returns the last lines of the node's output.
func (n *Node) LogTail(lines int) string {
	raw, err := os.ReadFile(n.Log)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(raw), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// PID returns the id of the last process.
func (n *Node) PID() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cmd.Process.Pid
}
