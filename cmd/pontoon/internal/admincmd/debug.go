package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bundle"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func newDebugCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "debug",
		Short: "Diagnose slow requests, locks and memory use, or report a bug",
	}, newSlowCommand(), newTransactionsCommand(), newMemoryCommand(), newDebugBundleCommand())
}

// bundleOptions say what a bundle has, and where it goes.
type bundleOptions struct {
	cli.ConnOptions
	out    string
	dirs   []string
	yes    bool
	result cli.Result
}

func newDebugBundleCommand() *cobra.Command {
	var o bundleOptions
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Write an archive of logs, metrics, profiles and cluster state",
		Long: `Collect diagnostics from all nodes into one archive of at most 50 MB. This takes about ten seconds.
Unreachable nodes are skipped; use --data-dir to include the diagnostics on a stopped node's disk.

The archive contains no values, passwords, tokens or private keys. Keys, prefixes, user names and role names
are replaced with hashes that are consistent across its files. The command lists the files before writing
them. If auth is enabled, it requires the role pontoon:operator or root.`,
		Example: `  pontoon debug bundle
  pontoon debug bundle --data-dir /var/lib/pontoon  # if a node does not start`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return o.run(cmd) },
	}
	fs := cmd.Flags()
	o.RegisterConnection(fs)
	fs.StringVar(&o.out, "out", "", "path of the archive to write (default pontoon-debug-TIME.tar.gz)")
	o.result.Register(cmd)
	cli.AliasFlag(cmd, "output", "out")
	fs.Var(cli.ListValue{To: &o.dirs}, "data-dir", "data directories of stopped nodes to include")
	fs.BoolVarP(&o.yes, "yes", "y", false, "skip the confirmation prompt")
	return cmd
}

// bundleTimeout is how long the cluster may take for one part. One of them measures for 5 s.
const bundleTimeout = 25 * time.Second

func (o *bundleOptions) run(cmd *cobra.Command) error {
	name := "pontoon-debug-" + time.Now().UTC().Format("20060102-150405")
	if o.out == "" {
		o.out = name + ".tar.gz"
	}
	if _, err := os.Stat(o.out); err == nil {
		return fmt.Errorf("%s already exists: choose another path, or remove the file", o.out)
	}
	archive := bundle.New()
	for _, dir := range o.dirs {
		if err := archive.AddLeft(dir); err != nil {
			return cli.Usagef("--data-dir: %w", err)
		}
	}
	o.Timeout = max(o.Timeout, bundleTimeout)
	fmt.Fprintln(cmd.ErrOrStderr(), "Collecting diagnostics; this takes about ten seconds.")
	c := collector{archive: archive}
	err := o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
		c.a = a
		return c.collect(ctx)
	})
	switch {
	case cmd.Context().Err() != nil || err != nil && len(o.dirs) == 0 || c.denied != nil:
		return err
	case err != nil: // what is on the disks is worth an archive, too
		archive.Miss("the cluster", err)
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: the archive contains only the data directories: %v\n", err)
	}
	files := archive.Files()
	if err := printFiles(cmd.OutOrStdout(), files); err != nil {
		return err
	}
	if !o.yes && term.IsTerminal(cmd.InOrStdin()) {
		fmt.Fprintf(cmd.OutOrStdout(), "\nThese files will be written to %s.\n", o.out)
		if ok, err := cli.Ask(cmd.Context(), cmd.InOrStdin(), cmd.OutOrStdout()); !ok {
			return err
		}
	}
	if err := writeBundle(o.out, name, archive, files); err != nil {
		return err
	}
	info, err := os.Stat(o.out)
	if err != nil {
		return err
	}
	o.result.Set("file", o.out)
	o.result.Set("bytes", info.Size())
	fmt.Fprintf(cmd.OutOrStdout(), "\n%s: %s\n", o.out, humanize.Bytes(uint64(info.Size())))
	return nil
}

func printFiles(w io.Writer, files []bundle.File) error {
	t := term.NewTable(w, false, []string{"FILE", "SIZE", "WHAT"})
	for _, f := range files {
		t.Row(f.Name, humanize.Bytes(uint64(len(f.Data))), f.What)
	}
	return t.End()
}

// writeBundle writes the archive. Nothing is left of one that could not be written.
func writeBundle(path, name string, a *bundle.Archive, files []bundle.File) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(a.Write(f, name, files), f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// collector asks a cluster for everything that belongs into a bundle.
type collector struct {
	a       *cli.Conn
	mu      sync.Mutex
	archive *bundle.Archive // guarded by mu
	denied  error           // guarded by mu; the user is neither an operator nor root
}

// collect asks the cluster and each of its nodes. It fails only if no node answers at all, or if the user
// may not ask.
func (c *collector) collect(ctx context.Context) error {
	members, err := c.a.Members.MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return err
	}
	c.archive.AddMessage("members.json", "members and their addresses", members)
	for _, m := range members.Members {
		c.a.Names[m.ID] = m.Name
	}
	var wg sync.WaitGroup
	wg.Go(func() { c.askCluster(ctx) })
	for _, m := range members.Members {
		wg.Go(func() { c.askNode(ctx, m.ID) })
	}
	wg.Wait()
	return cmp.Or(ctx.Err(), c.denied)
}

// miss notes that a part is missing.
func (c *collector) miss(what string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if status.Code(err) == codes.PermissionDenied {
		c.denied = err
	}
	c.archive.Miss(what, errors.New(cli.Plain(err)))
}

// question is a call that any node can answer for the cluster.
type question struct {
	name, what string
	ask        func(context.Context) (proto.Message, error)
}

func asked[Q, R proto.Message](
	call func(context.Context, Q, ...grpc.CallOption) (R, error), req Q,
) func(context.Context) (proto.Message, error) {
	return func(ctx context.Context) (proto.Message, error) { return call(ctx, req) }
}

// questions lists what the cluster is asked.
func (c *collector) questions() []question {
	a, many := c.a, &pontoonpb.ActivityRequest{Limit: 1000}
	troubled := &pontoonpb.RangesRequest{Order: pontoonpb.RangesRequest_PROBLEMS, Limit: 500}
	return []question{
		{"overview.json", "problems and upcoming actions", asked(a.Overview, &pontoonpb.OverviewRequest{})},
		{"plan.json", "past, planned and blocked rebalancing steps", asked(a.Plan, &pontoonpb.PlanQuery{History: true})},
		{"ranges.json", "ranges with problems", asked(a.Ranges, troubled)},
		{"settings.json", "cluster settings", asked(a.Settings, &pontoonpb.SettingsRequest{})},
		{"heat.json", "key activity over time", asked(a.Heat, &pontoonpb.HeatRequest{})},
		{"slow.json", "slow requests", asked(a.Slow, many)},
		{"watchers.json", "watchers", asked(a.Watchers, many)},
		{"transactions.json", "transactions that hold locks", asked(a.Transactions, many)},
		{"memory.json", "request memory usage", asked(a.Memory, &pontoonpb.MemoryRequest{})},
		{"alarms.json", "alarms", asked(a.Maintenance.Alarm, &pb.AlarmRequest{})},
	}
}

func (c *collector) askCluster(ctx context.Context) {
	for _, q := range c.questions() {
		m, err := q.ask(ctx)
		if err != nil {
			c.miss(q.name, err)
			continue
		}
		c.mu.Lock()
		c.archive.AddMessage(q.name, q.what, m)
		c.mu.Unlock()
	}
}

// askNode collects the parts of a node.
func (c *collector) askNode(ctx context.Context, id uint64) {
	node := c.a.NodeName(id)
	about, err := c.a.NodeDebug(ctx, &pontoonpb.NodeDebugRequest{Node: id})
	if err != nil {
		c.miss("node "+node, err)
		return
	}
	for _, p := range slices.Backward(about.Parts) { // the flags first: they say which paths the log may show
		resp, err := c.a.NodeDebug(ctx, &pontoonpb.NodeDebugRequest{Node: id, Part: p.Name})
		if err != nil {
			c.miss("node "+node+", "+p.Name, err)
			continue
		}
		c.mu.Lock()
		add := c.archive.AddText
		switch p.Name {
		case "log.json":
			add = c.archive.AddLog
		case "metrics.txt":
			add = c.archive.AddMetrics
		case "settings.txt":
			add = c.archive.AddFlags
		case "goroutines.txt", "heap.pprof", "cpu.pprof", "limits.txt", "engine.txt":
			add = c.archive.AddProfile
		}
		add("nodes/"+node+"/"+p.Name, p.What, resp.Data)
		c.mu.Unlock()
	}
}
