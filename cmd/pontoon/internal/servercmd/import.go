package servercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"
)

// importOptions say what a node imports before its first start.
type importOptions struct {
	file string // "": nothing
	restore.EtcdOptions
	past pastOptions // used if the source is a backup location
	// offline says that only the import is wanted, and no running node.
	offline bool
	// keepMembers stores the membership with the data, as `snapshot restore` does.
	keepMembers bool
	result      cli.Result
}

// importFlags registers the flags of `pontoon import`, which the server has as well.
func (o *serverOptions) importFlags(fs *pflag.FlagSet) {
	i := &o.imports
	fs.StringVar(&i.file, "import", "",
		"import this `source`, an etcd snapshot file or a backup location, if the data directory is empty (see pontoon import)")
	fs.StringVar(&i.past.at, "import-at", "",
		"point in `time` to import from a backup location, such as 2026-12-18T21:30:00Z (default: the latest backup)")
	fs.Int64Var(&i.past.revision, "import-revision", 0, "revision to import from a backup location, instead of a point in time")
	fs.StringVar(&i.past.identity, "import-identity", "", "path to the age identity `file` that decrypts the backup location")
	fs.Var(&i.past.usersFrom, "import-users-from", backupcmd.UsersFromHelp)
	fs.BoolVar(&i.SkipHashCheck, "skip-hash-check", false,
		"import a snapshot even if its checksum is missing or wrong")
	fs.Uint64Var(&i.BumpRevision, "bump-revision", 0,
		"number of revisions to add to the snapshot's; from 1000000000 to 1000000000000, it passes all that clients have seen")
	fs.BoolVar(&i.MarkCompacted, "mark-compacted", false,
		"mark the history as compacted, so that watchers resynchronize (required with --bump-revision)")
	fs.BoolVar(&i.WithoutAuth, "without-auth", false,
		"do not import users and roles; all clients get full access")
	fs.BoolVar(&o.cfg.AllowExcludedReplicas, "allow-excluded-replicas", false,
		"import keys even if a placement rule excludes this node; they move once the cluster runs")
}

// importHelp are the flags that the help of `pontoon import` lists. It accepts all flags of the server, so
// that one command line can serve for both.
var importHelp = []string{
	"name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls",
	"initial-splits", "replicas", "config-file", "skip-hash-check", "bump-revision", "mark-compacted", "without-auth",
	"node-labels", "allow-excluded-replicas",
}

func newImportCommand() *cobra.Command {
	o := newServerOptions()
	var past pastOptions
	cmd := &cobra.Command{
		Use:   "import FILE",
		Short: "Initialize a new cluster's node from etcd data or a backup",
		Long: `Initialize a new node's data directory from etcd 3.4 to 3.7. FILE is a snapshot (etcdctl snapshot save) or
the data directory of a stopped member. Revisions, versions, leases, users and roles are preserved.

FILE can also be a backup location (see pontoon backup). The new cluster then starts above every revision that
clients have seen, so that they detect the restore. Quotas, placement rules and rebalancing settings are
restored. Backup schedules are restored as stopped, until you schedule a new location.

Run this command for every node of the new cluster, with the same FILE and --initial-cluster. Then start the
nodes with the same flags.`,
		Example: `  pontoon import backup.db --name n1 --data-dir /var/lib/pontoon \
    --initial-cluster n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380`,
		Args: cli.OneArg("a snapshot file, an etcd data directory or a backup location"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.importOffline(cmd, args[0], past); err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), "Start the nodes with the same flags.")
			return nil
		},
	}
	o.addImportFlags(cmd)
	past.register(cmd.Flags())
	return cmd
}

// NewRestoreCommand returns `pontoon snapshot restore`.
func NewRestoreCommand() *cobra.Command {
	o := newServerOptions()
	o.imports.keepMembers = true
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a snapshot file into a new member's data directory",
		Long: `Create a member's data directory from a snapshot file. The flags match those of etcdutl snapshot restore.

Run this command for every member, with the same file and --initial-cluster. The membership is stored in the
directory, so the server ignores its own --initial-cluster.`,
		Example: `  pontoon snapshot restore backup.db --name n1 --data-dir /var/lib/pontoon \
    --initial-cluster n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380 \
    --bump-revision 1000000000000 --mark-compacted`,
		Args: cli.OneArg("the snapshot file"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.importOffline(cmd, args[0], pastOptions{}); err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), "Restore the same file on any other members. "+
				"Then start each with pontoon server and its --name, --data-dir and URLs.")
			return nil
		},
	}
	o.addImportFlags(cmd)
	const mapSize = "initial-memory-map-size" // etcdutl's; there is no memory map
	cmd.Flags().Uint64(mapSize, 0, "")
	cmd.Flags().Lookup(mapSize).Hidden = true
	return cmd
}

func (o *serverOptions) addImportFlags(cmd *cobra.Command) {
	o.flags.VisitAll(func(f *pflag.Flag) { f.Hidden = f.Hidden || !slices.Contains(importHelp, f.Name) })
	cmd.Flags().AddFlagSet(o.flags)
	cli.AcceptYes(cmd)
	o.imports.result.Register(cmd)
}

// importOffline imports a source without starting the node.
func (o *serverOptions) importOffline(cmd *cobra.Command, source string, past pastOptions) error {
	o.imports.offline = true
	report := &o.imports.result
	o, warnings, err := o.resolve(os.Environ())
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	for _, w := range warnings {
		fmt.Fprintln(cmd.ErrOrStderr(), w)
	}
	if cmd.Flags().Changed("import") && o.imports.file != source {
		return cli.Usagef("--import conflicts with the FILE argument: remove the flag")
	}
	if o.imports.keepMembers { // the environment of a member that once joined says "existing"
		o.cfg.InitialClusterState = node.ClusterNew
	}
	server := o.imports.past // the command accepts the server's flags too
	past.at, past.revision = cmp.Or(past.at, server.at), cmp.Or(past.revision, server.revision)
	past.identity = cmp.Or(past.identity, server.identity)
	past.usersFrom = cmp.Or(past.usersFrom, server.usersFrom)
	o.imports.file, o.imports.past = source, past
	bar := cli.NewProgress(cmd.ErrOrStderr())
	p := bar
	end := func() {
		p.End()
		p = bar
	}
	return runImport(cmd.Context(), o, cmd.OutOrStdout(), report, func(s cli.Stage) { p.Tell(s) }, end)
}

// runImport imports the file, and prints what it has and what was not taken over. tell gets the progress, and
// end is called after each bar.
func runImport(ctx context.Context, o *serverOptions, out io.Writer, report *cli.Result, tell func(cli.Stage), end func()) error {
	if err := o.cfg.CheckImport(); err != nil { // before the file is read, which may take long
		return err
	}
	if err := o.imports.checkFlags(); err != nil {
		return &cli.UsageError{Err: err}
	}
	var from restore.Source
	omitted := []string{backupcmd.SettingsNotInFiles + " of a Pontoon cluster: snapshot files do not contain them"}
	var etcd *etcdSource // nil: the history is that of backups
	var text string
	var err error
	if isArchive(o.imports.file) {
		var past *pastSource
		if past, err = openPast(ctx, o); err == nil {
			from, text, omitted = past, past.text, past.omitted
		}
	} else if etcd, err = openEtcd(ctx, o, tell); err == nil {
		defer etcd.Close()
		from = etcd
		text = strings.Join(append([]string{etcd.text}, fileSettingsLines(etcd.header.Settings, o)...), "\n")
		if len(etcd.header.Settings) < len(etcd.content.Settings) {
			omitted = append(omitted, "quotas, placement rules and backup schedules (--without-settings)")
		}
	}
	end()
	if err != nil {
		return interrupted(ctx, err)
	}
	omitted = append(omitted, "manual splits and pins of a Pontoon cluster: pass --initial-splits, or run pontoon range split")
	if err := o.cfg.CheckNotExcluded(from.Header().Settings); err != nil {
		return err
	}
	fmt.Fprintln(out, text)
	began := time.Now()
	load := node.Import
	if o.imports.keepMembers {
		load = node.Restore
	}
	result, err := load(ctx, &o.cfg, from, func(p restore.Progress) {
		s := importStage(p)
		if s.Share > 0.05 {
			left := float64(time.Since(began)) * (1 - s.Share) / s.Share
			s.Text += ", ETA " + time.Duration(left).Round(time.Second).String()
		}
		tell(s)
	})
	if err == nil {
		tell(cli.Stage{Share: 1, Text: "done", Done: true})
	}
	end()
	if err != nil {
		return interrupted(ctx, err)
	}
	h := from.Header()
	next := fmt.Sprintf("the next revision is %d", h.Revision+1)
	if h.JumpPast > 0 {
		next = fmt.Sprintf("the revision will skip to %d or later", jump.Past(int64(h.JumpPast), time.Now()))
	}
	fmt.Fprintf(out, "%s, %s, %s, %s; %s (%s)\n",
		humanize.Count(int(result.Keys), "key"), humanize.Count(int(result.Versions), "version"),
		humanize.Count(int(result.Leases), "lease"), humanize.Count(len(result.Cuts)+1, "range"), next,
		humanize.Duration(time.Since(began)))
	if result.Shares != nil {
		fmt.Fprintf(out, "This node has %d of the key ranges, and has counted only their keys and versions.\n", result.Local)
	}
	if text := backupcmd.UsersText(&h.Auth); text != "" {
		state := "off"
		if h.Auth.Enabled {
			state = "on"
		}
		fmt.Fprintf(out, "%s; authentication is %s\n", text, state)
	}
	notes := append(notTaken(etcd, result), omitted...)
	fmt.Fprintln(out, "Not imported:\n  "+strings.Join(notes, "\n  "))
	report.Set("revision", h.Revision)
	report.Set("keys", result.Keys)
	report.Set("leases", result.Leases)
	report.Set("notImported", notes)
	return nil
}

func interrupted(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		err = errors.New("import interrupted and discarded: run it again")
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: err}
	}
	return err
}

// Each step's fraction of the whole import, for the progress bar.
const (
	readShare  = 0.4
	writeShare = 0.5
	checkShare = 0.1
)

func importStage(p restore.Progress) cli.Stage {
	before, part, text := 0.0, readShare, "read and sorted"
	switch p.Step {
	case restore.StepWrite:
		before, part, text = readShare, writeShare, "tables written"
	case restore.StepCopy:
		part, text = readShare+writeShare, "read and written"
	case restore.StepCheck:
		before, part, text = readShare+writeShare, checkShare, "tables verified"
	}
	return cli.Stage{Share: before + part*share(p.Done, p.Total), Text: text + " " + humanize.Bytes(uint64(p.Done))}
}

func share(done, total int64) float64 { return min(float64(done)/float64(max(total, 1)), 1) }

// notTaken lists what the source has but the import leaves out. from is nil if the source is a backup.
func notTaken(from *etcdSource, r *restore.Result) (notes []string) {
	note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	if from != nil {
		if text := backupcmd.UsersText(&from.content.Auth); text != "" && from.Header().Auth.IsZero() {
			note("%s: all clients have full access", text)
		}
		if from.v2 != "" {
			note("%s", from.v2)
		}
		if n := from.content.Alarms; n > 0 {
			note("%s", humanize.Count(n, "alarm"))
		}
	}
	if r.Unleased > 0 {
		keys := humanize.Count(int(r.Unleased), "key")
		note("the leases of %s: the leases do not exist, so these keys never expire", keys)
	}
	if r.Leases > 0 {
		note("remaining lease TTLs: each lease restarts with its full TTL")
	}
	return notes
}

// importFirst does the import of --import before the first start of a node. If the node or its cluster has data,
// it does nothing, and the source may be gone. So the flag can stay in a unit file.
func importFirst(ctx context.Context, o *serverOptions, cfg *node.Config) error {
	if o.imports.file == "" || cfg.HasData() {
		return nil
	}
	lg := cfg.Logger
	if cfg.Joins() || node.MustJoin(ctx, cfg) {
		cfg.InitialClusterState = node.ClusterExisting // without the data, it must not bootstrap
		lg.Warn("ignoring --import: this node joins an existing cluster and replicates its data")
		return nil
	}
	lg.Info("data directory is empty; importing", zap.String("file", o.imports.file))
	var told time.Time
	tell := func(s cli.Stage) {
		if time.Since(told) < importTellEvery && !s.Done {
			return
		}
		told = time.Now()
		lg.Info("importing", zap.Int("percent", int(100*s.Share)), zap.String("step", s.Text))
		tellSystemd(lg, fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", 10*importTellEvery.Microseconds()))
	}
	var report strings.Builder
	if err := runImport(ctx, o, &report, new(cli.Result), tell, func() {}); err != nil {
		return err
	}
	for line := range strings.Lines(report.String()) {
		lg.Info("imported: " + strings.TrimSpace(line))
	}
	return nil
}

// importTellEvery is the time between two messages to the log. systemd ends a service that takes longer to
// start than its timeout, unless it is told to wait.
const importTellEvery = 10 * time.Second
