package keyscmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
)

type loadOptions struct {
	write
	overwrite  bool
	renameFlag string
	renames    bool
	oldPrefix  []byte
}

func newLoadCommand() *cobra.Command {
	o := &loadOptions{}
	cmd := &cobra.Command{
		Use:   "load PREFIX FILE",
		Short: "Create keys from a file of JSON Lines",
		Long: `Create the keys of a file from pontoon keys dump, or with the file -, of standard input. Each line needs the fields
key and value, or keyBase64 and valueBase64, and each key must have the prefix. The whole input is checked before the
first write, which takes up to twice its size in $TMPDIR. Existing keys keep their values unless you pass --overwrite.
Keys with a lease are skipped.` + writeHelp,
		Example: `  pontoon keys load /app/ app.jsonl
  pontoon keys load /copy/ app.jsonl --rename-from /app/
  pontoon keys dump /app/ | pontoon keys load /app/ - -y --endpoints new:2379`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return &cli.UsageError{Err: errors.New("expected two arguments: a key prefix, and a file or - for standard input")}
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error { return o.load(args) },
	}
	o.registerFlags(cmd, forceAmbiguous)
	cmd.Flags().BoolVar(&o.overwrite, "overwrite", false, overwriteUsage)
	cmd.Flags().StringVar(&o.renameFlag, "rename-from", "", "prefix that the keys have in the file; it is replaced with PREFIX")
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
	name, input := args[1], o.cmd.InOrStdin()
	switch {
	case name != "-":
		f, err := os.Open(name)
		if err != nil {
			return fmt.Errorf("failed to read the file: %w", err)
		}
		defer func() { _ = f.Close() }()
		input = f
	case term.IsTerminal(input):
		return &cli.UsageError{Err: errors.New("standard input is a terminal: pipe the keys into this command, or name a file")}
	case !o.Yes && !o.DryRun:
		return &cli.UsageError{Err: errors.New("cannot prompt for confirmation while the keys are on standard input: pass --yes")}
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

func (o *loadOptions) plan(ctx context.Context, c *cli.Conn, input io.Reader) (*bulk.Changes, error) {
	reader := interruptible(ctx, input)
	defer func() { _ = reader.Close() }()
	counter := bulk.NewCounter(o.cmd.ErrOrStderr(), "checked")
	sorted, err := keyfile.Sort(reader, o.destination, counter.Tell)
	counter.End()
	if err != nil {
		return nil, err
	}
	defer sorted.Close()
	if sorted.Keys == 0 {
		fmt.Fprintln(o.cmd.ErrOrStderr(), "warning: the input has no keys; check that the command that wrote it has succeeded")
	}
	return o.compare(ctx, c, sorted.Each, o.overwrite, bulk.IgnoreExtra) // a file may be truncated, so it deletes nothing
}

// destination returns the cluster's key for one in the file.
func (o *loadOptions) destination(key []byte) ([]byte, error) {
	if !o.renames {
		if !bytes.HasPrefix(key, o.prefix) {
			return nil, fmt.Errorf("the key %s lacks the prefix %s: correct the prefix, or move the keys with --rename-from",
				bulk.ShortKey(key), bulk.ShortKey(o.prefix))
		}
		return o.full(key), nil
	}
	rest, ok := bytes.CutPrefix(key, o.oldPrefix)
	if !ok {
		return nil, fmt.Errorf("the key %s lacks the prefix %s of --rename-from", bulk.ShortKey(key), bulk.ShortKey(o.oldPrefix))
	}
	if len(o.prefix)+len(rest) == 0 {
		return nil, fmt.Errorf("the key %s is empty after --rename-from", bulk.ShortKey(key))
	}
	return o.full(slices.Concat(o.prefix, rest)), nil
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
