package keyscmd

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

type loadOptions struct {
	write
	allowEncrypted bool
	renameFlag     string
	renames        bool
	oldPrefix      []byte
}

func newLoadCommand() *cobra.Command {
	o := &loadOptions{}
	cmd := &cobra.Command{
		Use:   "load PREFIX FILE",
		Short: "Create keys from a file of JSON Lines",
		Long: `Create the keys of a file from pontoon keys dump, or with the file -, of standard input. Each line needs the fields
key and value, or keyBase64 and valueBase64, and each key must have the prefix. The whole input is checked before the
first write, which takes up to twice its size in $TMPDIR. Existing keys keep their values unless you pass --overwrite.
Lines with a lease are skipped, and the keys get new revisions in no particular order.

To migrate values in place, dump them, change the lines, and load them with --if-unchanged. Repeat that on the file of
--conflicts until the command exits with 0. The change must leave values alone that are already migrated.` + writeHelp,
		Example: `  pontoon keys load /app/ app.jsonl
  pontoon keys load /copy/ app.jsonl --rename-from /app/
  pontoon keys load /app/ migrated.jsonl --if-unchanged --conflicts again.jsonl
  pontoon keys dump /app/ | pontoon keys load /app/ - -y --endpoints new:2379`,
		Args: cli.Expect(cobra.ExactArgs(2), "two arguments: a key prefix, and a file or - for standard input"),
		RunE: func(_ *cobra.Command, args []string) error { return o.load(args) },
	}
	o.registerFlags(cmd, forceAmbiguous)
	fs := cmd.Flags()
	fs.BoolVar(&o.options.Overwrite, "overwrite", false, overwriteUsage)
	fs.BoolVar(&o.options.IfUnchanged, "if-unchanged", false, "write a line only if its key still has the line's modRevision")
	fs.BoolVar(&o.allowEncrypted, "allow-encrypted", false, "change the prefix even of values that Kubernetes has encrypted")
	fs.StringVar(&o.renameFlag, "rename-from", "", "prefix that the keys have in the file; it is replaced with PREFIX")
	return cmd
}

const overwriteUsage = "also replace the values of existing keys"

func (o *loadOptions) load(args []string) (err error) {
	if err := o.parseFlags(args); err != nil {
		return err
	}
	o.renames = o.cmd.Flags().Changed("rename-from")
	if o.oldPrefix, err = cli.ParseKey(o.renameFlag); err != nil {
		return err
	}
	if o.options.IfUnchanged && (o.renames || o.options.Overwrite) {
		return cli.Usagef("--if-unchanged cannot be combined with --overwrite or --rename-from: remove one")
	}
	name, input := args[1], o.cmd.InOrStdin()
	switch {
	case name != "-":
		f, err := os.Open(name)
		if err != nil {
			return fmt.Errorf("failed to read the file: %w", err)
		}
		defer func() { _ = f.Close() }()
		if isFile(f, o.ConflictsFile) { // a resume needs the input
			return cli.Usagef("--conflicts would replace the input: choose another file")
		}
		input = f
	case term.IsTerminal(input):
		return cli.Usagef("standard input is a terminal: pipe the keys into this command, or name a file")
	case !o.Yes && !o.DryRun:
		return cli.Usagef("cannot prompt for confirmation while the keys are on standard input: pass --yes")
	default:
		name = "standard input"
	}
	return o.execute(func(ctx context.Context, c *cli.Conn) (*bulk.Changes, error) {
		changes, err := o.plan(ctx, c, input)
		if invalid, ok := errors.AsType[*keyfile.LineError](err); ok {
			return nil, fmt.Errorf("nothing was changed: %s, %w", name, invalid)
		}
		return changes, err
	})
}

func isFile(f *os.File, path string) bool {
	opened, err := f.Stat()
	named, namedErr := os.Stat(path)
	return err == nil && namedErr == nil && os.SameFile(opened, named)
}

// plan ignores the keys that the input lacks, because a file may be truncated.
func (o *loadOptions) plan(ctx context.Context, c *cli.Conn, input io.Reader) (*bulk.Changes, error) {
	reader := interruptible(ctx, input)
	defer func() { _ = reader.Close() }()
	counter := bulk.NewCounter(o.cmd.ErrOrStderr(), "checked")
	var keys int64
	changes, err := o.compare(ctx, c, keyfile.Sorted(reader, func(kv *mvccpb.KeyValue) error {
		keys++
		counter.Tell(keys)
		return o.prepare(kv)
	}))
	if err != nil {
		counter.End() // otherwise the comparison's counter has taken over its line
	} else if keys == 0 {
		fmt.Fprintln(o.cmd.ErrOrStderr(), "warning: the input has no keys; check that the command that wrote it has succeeded")
	}
	return changes, err
}

// prepare checks a line, and gives it the cluster's key.
func (o *loadOptions) prepare(kv *mvccpb.KeyValue) (err error) {
	if o.options.IfUnchanged && kv.ModRevision < 1 {
		return errors.New("missing or invalid modRevision: --if-unchanged needs the one that pontoon keys dump has written")
	}
	if moves := o.renames && !bytes.Equal(o.oldPrefix, o.prefix); moves && !o.allowEncrypted {
		if err := adopt.CheckRenaming(string(kv.Key), kv.Value, "--tenant"); err != nil {
			return err
		}
	}
	kv.Key, err = o.destination(kv.Key)
	return err
}

// destination returns the cluster's key for one in the file.
func (o *loadOptions) destination(key []byte) ([]byte, error) {
	if !o.renames {
		if !bytes.HasPrefix(key, o.prefix) {
			return nil, prefixError(key, o.prefix, "correct the prefix, or move the keys with --rename-from")
		}
		return o.full(key), nil
	}
	rest, ok := bytes.CutPrefix(key, o.oldPrefix)
	if !ok {
		return nil, prefixError(key, o.oldPrefix, "correct --rename-from")
	}
	if len(o.prefix)+len(rest) == 0 {
		return nil, fmt.Errorf("the key %s is empty after --rename-from", bulk.ShortKey(key))
	}
	return o.full(slices.Concat(o.prefix, rest)), nil
}

func prefixError(key, prefix []byte, remedy string) error {
	if decoded, err := base64.StdEncoding.DecodeString(string(key)); err == nil && bytes.HasPrefix(decoded, prefix) {
		remedy = "it is in base64, as etcdctl prints it, so name the fields keyBase64 and valueBase64"
	}
	return fmt.Errorf("the key %s lacks the prefix %s: %s", bulk.ShortKey(key), bulk.ShortKey(prefix), remedy)
}

// interruptible returns a reader that fails when ctx ends, even while r blocks.
func interruptible(ctx context.Context, r io.Reader) io.ReadCloser {
	reader, writer := io.Pipe()
	stop := context.AfterFunc(ctx, func() { _ = writer.CloseWithError(ctx.Err()) })
	go func() { // if r stays blocked, this goroutine runs until the process exits
		defer stop()
		_, err := io.Copy(writer, r)
		_ = writer.CloseWithError(err)
	}()
	return reader
}
