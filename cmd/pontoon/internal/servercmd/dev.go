package servercmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
)

// devOptions are the options of `pontoon dev`.
type devOptions struct {
	nodes      int
	dataDir    string
	clientPort uint16
	splits     [][]byte
	compaction node.AutoCompaction
	audit      audit.Level
	log        logOptions
}

// devReadyTimeout is how long a local cluster may take until it serves. It normally takes well under a
// second.
const devReadyTimeout = 30 * time.Second

// devPeerOffset is the distance from a node's client port to its peer port. It makes the first one 12380, as in etcd's
// local cluster.
const devPeerOffset = 10001

// auditUsage describes --audit, which pontoon server has too.
const auditUsage = "audit log level: off, changes (administrative changes and denied requests), or writes (also all writes)"

func newDevCommand() *cobra.Command {
	o := &devOptions{}
	var compaction compactionFlags
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a local development cluster in one process",
		Long: `Run a cluster on this machine, in one process. Its nodes share the same CPUs, so the leader policy is fixed to
gathered. The peer ports begin 10001 above --client-port, at 12380 by default, unless they are in use. The command prints
how to connect, and how to add a node. That needs no token, even with auth enabled.`,
		Example: `  pontoon dev                                # three nodes, data removed at exit
  pontoon dev --nodes 1 --data-dir ./data    # one node with persistent data
  pontoon dev --splits 16                    # sixteen ranges for keys
  pontoon dev --splits /registry/,/users/    # split at these keys`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if o.compaction, err = compaction.parse(); err != nil {
				return &cli.UsageError{Err: err}
			}
			return runDev(cmd.Context(), term.Unbroken(cmd.OutOrStdout()), o)
		},
	}
	fs := cmd.Flags()
	fs.SortFlags = false
	o.splits = [][]byte{[]byte("f"), []byte("m"), []byte("t")}
	fs.IntVar(&o.nodes, "nodes", 3, "number of nodes: 1, 3 or 5")
	fs.StringVar(&o.dataDir, "data-dir", "", "directory for persistent data (default: a temporary directory, removed at exit)")
	fs.Uint16Var(&o.clientPort, "client-port", 2379, "client port of the first node; other nodes use the following ports "+
		"(0: any free ports)")
	fs.Var(devSplitsValue{splitsValue{&o.splits}}, "splits",
		"number of initial ranges, half of them for keys that start with /, or comma-separated keys to split at")
	fs.StringVar((*string)(&o.audit), "audit", string(audit.Changes), auditUsage)
	compaction.register(fs)
	o.log.register(fs)
	o.log.level, o.log.format = "warn", "console"
	fs.Lookup("log-level").DefValue, fs.Lookup("log-format").DefValue = "warn", "console"
	return cmd
}

func runDev(ctx context.Context, out io.Writer, o *devOptions) (err error) {
	if o.nodes != 1 && o.nodes != 3 && o.nodes != 5 {
		return cli.Usagef("invalid --nodes %d: expected 1, 3 or 5", o.nodes)
	}
	log, err := o.log.open()
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	defer log.Close()
	dir := o.dataDir
	if dir == "" {
		if dir, err = os.MkdirTemp("", "pontoon-dev-"); err != nil {
			return fmt.Errorf("failed to create a temporary directory: %w; specify one with --data-dir", err)
		}
		defer func() {
			if rerr := os.RemoveAll(dir); rerr != nil {
				fmt.Fprintf(out, "Failed to remove %s: %v\n", dir, rerr)
				return
			}
			fmt.Fprintf(out, "Removed %s and all data in it.\n", dir)
		}()
		defer forceOnSecondSignal(ctx, out, dir)()
	} else {
		defer forceOnSecondSignal(ctx, out, "")()
	}
	began := time.Now()
	c, err := newDevCluster(o, dir, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.start(ctx); err != nil {
		if ctx.Err() != nil {
			return nil // the command was interrupted during the start
		}
		return err
	}
	c.describe(ctx, out, o.dataDir == "", time.Since(began))
	select {
	case <-ctx.Done():
		fmt.Fprintln(out, "\nStopping (Ctrl-C again to force) …")
		if log.Level() == zap.WarnLevel { // each node would warn that the others are gone
			return log.lines.SetFor(zap.ErrorLevel, devReadyTimeout)
		}
		return nil
	case err := <-c.failed:
		return err
	}
}

// sameSignal is the time within which a second signal counts as a duplicate of the first. For example, timeout(1) sends
// its signal to both the process and its process group.
const sameSignal = 500 * time.Millisecond

// forceOnSecondSignal exits the process immediately on a second Ctrl-C. The returned function cancels that.
func forceOnSecondSignal(ctx context.Context, out io.Writer, removeDir string) func() {
	done := make(chan struct{})
	go func() {
		select {
		case <-ctx.Done():
		case <-done:
			return
		}
		again := make(chan os.Signal, 1)
		signal.Notify(again, syscall.SIGINT, syscall.SIGTERM)
		defer signal.Stop(again)
		if !awaitSecondSignal(again, done) {
			return
		}
		if removeDir != "" {
			_ = os.RemoveAll(removeDir)
		}
		fmt.Fprintln(out, "Forced.")
		os.Exit(cli.ExitInterrupted)
	}()
	return func() { close(done) }
}

// awaitSecondSignal returns true when a second signal arrives, or false if the process finishes its work first.
func awaitSecondSignal(again <-chan os.Signal, done <-chan struct{}) bool {
	for first := time.Now(); ; {
		select {
		case <-again:
			if time.Since(first) >= sameSignal {
				return true
			}
		case <-done:
			return false
		}
	}
}

// devCluster has the nodes of a local cluster.
type devCluster struct {
	dir    string
	size   int // the number of nodes at the first start
	cfgs   []node.Config
	nodes  []*node.Node
	failed chan error // the first error of a running node
	stop   chan struct{}
	wg     sync.WaitGroup
}

// devLayout has the values that must stay the same when a kept data directory is started again, because node
// ids are computed from peer addresses. It is saved as dev.json in the data directory.
type devLayout struct {
	Nodes     int      `json:"nodes"`
	PeerPorts []int    `json:"peerPorts"`
	Splits    [][]byte `json:"splits"` // informational: later splits are not recorded
}

func newDevCluster(o *devOptions, dir string, log *processLog) (c *devCluster, err error) {
	c = &devCluster{dir: dir, size: o.nodes, failed: make(chan error, 1), stop: make(chan struct{})}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.close())
		}
	}()
	layout, known, err := readDevLayout(dir)
	if err != nil {
		return c, err
	}
	if known && layout.Nodes != o.nodes {
		return c, fmt.Errorf("--nodes: %s contains a cluster of %d nodes; start it with --nodes %d, or use another --data-dir",
			dir, layout.Nodes, layout.Nodes)
	}
	if !known {
		layout = devLayout{Nodes: o.nodes, PeerPorts: make([]int, o.nodes), Splits: o.splits}
	}
	members := make([]node.Member, o.nodes)
	for i := range o.nodes {
		cfg, err := devNode(o, dir, i, &layout)
		if err != nil {
			return c, err
		}
		cfg.Logger, cfg.Lines, cfg.Version = log.With(zap.String("local-node", cfg.Name)), log.lines, cli.FullVersion()
		members[i] = node.Member{Name: cfg.Name, PeerURLs: []string{cfg.AdvertisePeerURLs[0].String()}}
		c.cfgs = append(c.cfgs, cfg)
	}
	if !known {
		if err := writeDevLayout(dir, layout); err != nil {
			return c, err
		}
	}
	stopLimiting := limitHeap(c.cfgs[0], o.nodes)
	c.wg.Go(func() {
		<-c.stop
		stopLimiting()
	})
	for i := 0; i < len(c.cfgs); i++ {
		c.cfgs[i].InitialCluster, c.cfgs[i].InitialSplits = members, layout.Splits
		n, err := node.New(c.cfgs[i])
		if errors.Is(err, node.ErrRemoved) { // it was decommissioned; the cluster consists of the others
			closeAll(&c.cfgs[i])
			c.cfgs = slices.Delete(c.cfgs, i, i+1)
			i--
			continue
		}
		if err != nil {
			return c, fmt.Errorf("%s: %w", c.cfgs[i].Name, err)
		}
		c.nodes = append(c.nodes, n)
	}
	return c, nil
}

// devNode configures node i with listeners that are already open. In a new cluster, it chooses the peer port.
func devNode(o *devOptions, dir string, i int, layout *devLayout) (node.Config, error) {
	cfg := node.Default()
	cfg.Name = fmt.Sprintf("n%d", i+1)
	cfg.DataDir = filepath.Join(dir, cfg.Name)
	cfg.InitialClusterToken = node.DevToken
	cfg.JoinWithoutToken = true
	cfg.Audit = cmp.Or(o.audit, cfg.Audit)
	cfg.AutoCompaction = o.compaction
	// The nodes run on one machine, so each gets its share of the resources of one node.
	cfg.CacheBytes /= int64(o.nodes)
	cfg.MemoryLimit = node.DefaultMemoryLimit(o.nodes)
	cfg.LeaderPolicy = node.LeadersGathered // the nodes share the same CPUs, so spreading gains nothing
	reg := prometheus.NewRegistry()
	if i == 0 { // the process is counted once
		reg = node.NewRegistry(cli.FullVersion())
	}
	cfg.Registerer, cfg.Gatherer = reg, reg
	var peers []net.Listener
	var err error
	if layout.PeerPorts[i] == 0 && o.clientPort != 0 { // any other port will do if this one is taken
		peers, _ = node.Listen("client-port", []url.URL{loopback(int(o.clientPort) + devPeerOffset + i)}, cfg.GRPC)
	}
	if len(peers) == 0 {
		peers, err = node.Listen("data-dir", []url.URL{loopback(layout.PeerPorts[i])}, cfg.GRPC)
	}
	if err != nil {
		return cfg, fmt.Errorf("failed to listen on port %d, which %s/dev.json records as the peer port of %s: %w", layout.PeerPorts[i], dir, cfg.Name, err)
	}
	layout.PeerPorts[i] = portOf(peers[0])
	port := 0
	if o.clientPort != 0 {
		port = int(o.clientPort) + i
	}
	clients, err := node.Listen("client-port", []url.URL{loopback(port)}, cfg.GRPC)
	if err != nil {
		node.CloseListeners(peers)
		return cfg, err
	}
	cfg.PeerListeners, cfg.ClientListeners = peers, clients
	cfg.ListenPeerURLs = []url.URL{loopback(portOf(peers[0]))}
	cfg.ListenClientURLs = []url.URL{loopback(portOf(clients[0]))}
	cfg.AdvertisePeerURLs, cfg.AdvertiseClientURLs = cfg.ListenPeerURLs, cfg.ListenClientURLs
	return cfg, nil
}

func loopback(port int) url.URL {
	return url.URL{Scheme: "http", Host: net.JoinHostPort("127.0.0.1", strconv.Itoa(port))}
}

func portOf(l net.Listener) int { return l.Addr().(*net.TCPAddr).Port }

func readDevLayout(dir string) (l devLayout, known bool, err error) {
	path := filepath.Join(dir, "dev.json")
	raw, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return l, false, nil
	}
	if err == nil {
		err = json.Unmarshal(raw, &l)
	}
	if err != nil || len(l.PeerPorts) != l.Nodes {
		return l, false, fmt.Errorf("--data-dir: failed to read %s: %v; restore the file, or use another directory", path, err)
	}
	return l, true, nil
}

func writeDevLayout(dir string, l devLayout) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("--data-dir: %w; specify a directory that can be created", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if len(entries) > 0 {
		return fmt.Errorf("--data-dir: %s is not empty and has no dev.json; specify an empty directory", dir)
	}
	raw, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "dev.json"), append(raw, '\n'), 0o600); err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	return nil
}

// start starts all nodes and waits until all serve.
func (c *devCluster) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, devReadyTimeout)
	defer cancel()
	errs := make(chan error, len(c.nodes))
	for i, n := range c.nodes {
		c.wg.Go(func() {
			if err := n.Start(ctx); err != nil {
				errs <- fmt.Errorf("%s: %w", c.cfgs[i].Name, err)
				return
			}
			select {
			case <-n.Ready():
				errs <- nil
			case err := <-n.Err():
				// It was removed just before the last stop, and learns this only now.
				if errors.Is(err, node.ErrRemoved) {
					errs <- n.Close()
					return
				}
				errs <- fmt.Errorf("%s: %w", c.cfgs[i].Name, err)
			case <-ctx.Done():
				errs <- fmt.Errorf("%s is not ready after %v; use --log-level info for details", c.cfgs[i].Name, devReadyTimeout)
			}
		})
	}
	for range c.nodes {
		if err := <-errs; err != nil {
			return err
		}
	}
	for i, n := range c.nodes {
		c.wg.Go(func() { c.watch(i, n) })
	}
	return nil
}

// watch reports the first error of a running node. A node that was decommissioned is closed without an error.
func (c *devCluster) watch(i int, n *node.Node) {
	select {
	case err := <-n.Err():
		if errors.Is(err, node.ErrRemoved) {
			_ = n.Close() // a server would exit; closing the cluster reports the error again
			return
		}
		select {
		case c.failed <- fmt.Errorf("%s: %w", c.cfgs[i].Name, err):
		default:
		}
	case <-c.stop:
	}
}

// sequencer waits up to a second for one of the given nodes to run the sequencer, and returns it or -1.
func (c *devCluster) sequencer(among []int) int {
	for end := time.Now().Add(time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		for _, i := range among {
			if b, err := node.NewBootstrap(&c.cfgs[i]); err == nil && c.nodes[i].Sequencer() == b.Self {
				return i
			}
		}
	}
	return -1
}

// close stops the sequencer's node first, and then each of its successors. The other nodes still run then and can
// record that it has stopped, so no revision is skipped at the next start. Without a quorum, close stops the rest
// at once. It also closes the listeners of nodes that were never created.
func (c *devCluster) close() error {
	close(c.stop)
	errs := make([]error, len(c.nodes))
	running := make([]int, len(c.nodes))
	for i := range running {
		running[i] = i
	}
	for len(running) > len(c.nodes)/2 {
		i := c.sequencer(running)
		if i < 0 {
			break
		}
		errs[i] = c.nodes[i].Close() // a second Close, as below, does nothing
		running = slices.DeleteFunc(running, func(j int) bool { return j == i })
	}
	var wg sync.WaitGroup
	for i, n := range c.nodes {
		wg.Go(func() { errs[i] = n.Close() })
	}
	for i := len(c.nodes); i < len(c.cfgs); i++ {
		closeAll(&c.cfgs[i])
	}
	wg.Wait()
	c.wg.Wait()
	return errors.Join(errs...)
}
