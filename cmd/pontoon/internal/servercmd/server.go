package servercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines/logqueue"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
)

func newServerCommand() *cobra.Command { return newServerOptions().command() }

func (o *serverOptions) command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "server",
		Short: "Run a node (accepts etcd's flags)",
		Long: `Run one node of a cluster. Flags have the same names as in etcd; etcd flags that do not apply are accepted
and ignored with a warning. You can also set any flag through a PONTOON_ or ETCD_ environment variable
(PONTOON_DATA_DIR for --data-dir), or in an etcd-style YAML configuration file.`,
		Example: `  pontoon server                            # single node on etcd's ports
  pontoon server --name n1 --data-dir /var/lib/pontoon \
    --listen-client-urls http://0.0.0.0:2379 \
    --advertise-client-urls http://n1:2379 \
    --listen-peer-urls http://0.0.0.0:2380 \
    --initial-advertise-peer-urls http://n1:2380 \
    --initial-cluster n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return cli.Usagef("unexpected argument %q: pontoon server takes only flags", args[0])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.version {
				return cli.PrintVersion(cmd.OutOrStdout(), "text")
			}
			abortOnCrash()
			cmd.Root().SetErr(logqueue.NewOutput(cmd.ErrOrStderr(), nil)) // a node must exit even if nobody reads its last message
			defer forceOnSecondSignal(cmd.Context(), cmd.ErrOrStderr(), "")()
			err := runServer(cmd.Context(), o)
			// The node has ended as requested, so a service manager must not restart it as after a failure.
			if removed(err) {
				return &cli.ExitError{Code: 0, Err: err}
			}
			return err
		},
	}
	cmd.Flags().AddFlagSet(o.flags)
	cmd.SetUsageFunc(func(c *cobra.Command) error { return o.usage(c.OutOrStdout(), c) })
	return cmd
}

// usage prints the flags in their groups.
func (o *serverOptions) usage(w io.Writer, c *cobra.Command) error {
	width := cmp.Or(term.WidthOf(c.Root().OutOrStdout()), 110)
	fmt.Fprintf(w, "Usage:\n  %s\n\nExamples:\n%s\n", c.UseLine(), c.Example)
	for _, g := range o.groups {
		fmt.Fprintf(w, "\n%s:\n%s", g.title, g.flags.FlagUsagesWrapped(width))
	}
	var accepted, refused []string
	for _, f := range inertFlags {
		switch {
		case f.refuse:
			refused = append(refused, "--"+f.name)
		case !strings.HasPrefix(f.name, "experimental-"):
			accepted = append(accepted, "--"+f.name)
		}
	}
	fmt.Fprintf(w, "\nAccepted for etcd compatibility and ignored with a warning (as are etcd 3.5's --experimental-* flags):\n")
	printWords(w, accepted, width-2)
	fmt.Fprintf(w, "\nUnsupported (the node exits with an error):\n")
	printWords(w, refused, width-2)
	return nil
}

// printWords fills indented lines with words.
func printWords(w io.Writer, words []string, width int) {
	for _, line := range term.Wrap(strings.Join(words, " "), width-1) {
		fmt.Fprintln(w, "  "+line)
	}
}

// runServer runs a node until the node fails or a signal ends the context.
func runServer(ctx context.Context, o *serverOptions) error {
	o, warnings, err := o.resolve(os.Environ())
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	log, err := o.log.open()
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	defer log.Close()
	lg := log.Logger
	for _, w := range warnings {
		lg.Warn(w)
	}
	if _, err := os.Stat(o.removedFile); err == nil {
		lg.Warn("to join as a new node, first delete this file, or in Kubernetes the pod", zap.String("removed-file", o.removedFile))
		return standBy(ctx, &o.cfg, lg)
	}
	if o.auditStdout {
		signal.Ignore(syscall.SIGPIPE) // by default, the node would die with the reader of its stdout
	}
	stopLimiting := limitHeap(o.cfg, 1)
	defer stopLimiting()
	for {
		err := runNode(ctx, o, log)
		if removed(err) { // etcd's words, for which start scripts wait
			lg.Warn("the member has been permanently removed from the cluster")
		}
		switch {
		case errors.Is(err, node.ErrAnew):
			lg.Warn("restarting: " + err.Error())
			o.cfg.InitialClusterState = node.ClusterExisting
		case o.standsBy(err):
			return o.retire(ctx, lg)
		default:
			return err
		}
	}
}

// removed reports whether a node has ended because its own cluster removed it. A fenced node has failed instead:
// scripts delete the data of a removed one.
func removed(err error) bool {
	return errors.Is(err, node.ErrRemoved) && !errors.Is(err, node.ErrFenced)
}

// standsBy reports whether the process stays after a node has ended with an error, see standBy.
func (o *serverOptions) standsBy(err error) bool {
	return removed(err) && o.cfg.SameForAll()
}

// runNode runs a node once.
func runNode(ctx context.Context, o *serverOptions, log *processLog) (err error) {
	cfg := o.cfg
	lg := log.Logger
	cfg.Logger, cfg.Lines, cfg.Settings = lg, log.lines, o.settings
	reg := node.NewRegistry(cli.FullVersion())
	cfg.Registerer, cfg.Gatherer = reg, reg
	cfg.Context, cfg.Version, cfg.WaitWhenFenced = ctx, cli.FullVersion(), true
	// All ports are opened before anything is written. So a start that fails because a port is in use leaves nothing behind.
	if err := cfg.OpenListeners(); err != nil {
		closeAll(&cfg)
		return err
	}
	lg.Info("starting a node", zap.String("pontoon-version", cli.FullVersion()), zap.String("name", cfg.Name),
		zap.String("data-dir", cfg.DataDir), zap.String("initial-cluster", o.cluster),
		zap.Int64("memory-limit", cfg.MemoryLimit), zap.Int64("snapshot-rate", cfg.SnapshotBytesPerSecond))
	if err := cfg.PrepareTLS(lg); err != nil {
		closeAll(&cfg)
		return err
	}
	n, err := openNode(ctx, o, &cfg)
	if err != nil {
		closeAll(&cfg)
		if ctx.Err() != nil {
			return nil // interrupted while the node looked for the cluster
		}
		return err
	}
	defer leave(cfg.DataDir, log)()
	defer func() {
		lg.Info("stopping the node", zap.Error(err)) // for the log files, in case stderr is blocked
		if !errors.Is(err, node.ErrAnew) && !o.standsBy(err) {
			tellSystemd(lg, daemon.SdNotifyStopping) // from then on, it waits for the end of the process
		}
		cerr := closeWithin(closeMax+3*cfg.ElectionTimeout, n.Close)
		if errors.Is(cerr, errCloseHangs) {
			lg.Error("failed to close the node, usually because its disk is unresponsive; exiting anyway")
		}
		if err == nil {
			err = cerr
		}
		lg.Info("stopped")
	}()
	if err := n.Start(ctx); err != nil {
		if ctx.Err() != nil {
			return nil // interrupted during the start
		}
		return err
	}
	return serve(ctx, n, &cfg)
}

// openNode imports data if it is asked to, and opens the node. Both can take minutes, as can the wait for the
// cluster that the node joins. Meanwhile it keeps the kubelet and systemd from killing the process.
func openNode(ctx context.Context, o *serverOptions, cfg *node.Config) (*node.Node, error) {
	stop, err := serveProbes(cfg, slices.Concat(cfg.ClientListeners, cfg.HTTPListeners, cfg.MetricsListeners),
		"the node is starting: see its log for progress", probesAfter)
	if err != nil {
		return nil, err
	}
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	opening, opened := context.WithCancel(ctx)
	defer opened()
	wg.Go(func() {
		for clock.Sleep(opening, extendStartEvery) {
			tellSystemd(cfg.Logger, fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", 6*extendStartEvery.Microseconds()))
		}
	})
	if err := importFirst(ctx, o, cfg); err != nil {
		return nil, err
	}
	return node.New(*cfg)
}

const (
	// probesAfter is how long connections wait in the backlog at first. Most nodes are open by then, and serve them.
	probesAfter      = 500 * time.Millisecond
	extendStartEvery = 10 * time.Second
)

// closeMax bounds the time to close a node, besides the time in which other nodes take over its work.
const closeMax = 15 * time.Second

var errCloseHangs = errors.New("failed to close the node")

// closeWithin gives up if closing takes longer than timeout, for example because the disk hangs. This is
// safe: acknowledged writes are on the disks of other nodes, and the next start reads what is on this one.
func closeWithin(timeout time.Duration, end func() error) error {
	ended := make(chan error, 1)
	go func() { ended <- end() }()
	select {
	case err := <-ended:
		return err
	case <-time.After(timeout):
		return errCloseHangs
	}
}

// serve logs, in etcd's words, when clients are served. It returns when the node ends.
func serve(ctx context.Context, n *node.Node, cfg *node.Config) error {
	lg := cfg.Logger
	ready := n.Ready()
	for {
		select {
		case <-ready:
			ready = nil
			lg.Info("ready to serve client requests")
			for _, l := range cfg.ClientListeners {
				lg.Info("serving client traffic", zap.String("traffic", "grpc+http"), zap.Stringer("address", l.Addr()),
					zap.Bool("tls", l.(*node.Listener).Secure()))
			}
			tellSystemd(lg, daemon.SdNotifyReady)
		case <-ctx.Done():
			lg.Info("received a signal; shutting down")
			return nil
		case err := <-n.Err():
			if err == nil {
				err = errors.New("the node stopped unexpectedly; see its log")
			}
			return err
		}
	}
}

// tellSystemd reports a state to the service manager, if there is one. Units for etcd have Type=notify, and
// systemd ends them if they do not report that they are ready.
func tellSystemd(lg *zap.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		lg.Warn("failed to notify systemd", zap.String("state", state), zap.Error(err))
	}
}

func closeAll(cfg *node.Config) {
	for _, ls := range [][]net.Listener{cfg.PeerListeners, cfg.ClientListeners, cfg.HTTPListeners, cfg.MetricsListeners} {
		node.CloseListeners(ls)
	}
}

// hostPorts prints the addresses of listeners.
func hostPorts(ls []net.Listener) string {
	out := make([]string, len(ls))
	for i, l := range ls {
		out[i] = l.Addr().String()
	}
	return strings.Join(out, ",")
}
