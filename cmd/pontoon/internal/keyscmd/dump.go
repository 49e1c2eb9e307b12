package keyscmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

type dumpOptions struct {
	cli.ConnOptions
	scope
	revision int64
	out      string

	keys, leased int64 // written so far
}

func newDumpCommand() *cobra.Command {
	o := &dumpOptions{}
	o.DialOptions = smallWindow()
	cmd := &cobra.Command{
		Use:   "dump PREFIX",
		Short: "Write the keys of a prefix as JSON Lines",
		Long: `Write the keys of a prefix, at one revision and in key order, with one JSON object on each line. A key or value
that is not UTF-8 is in the field keyBase64 or valueBase64. The revision is printed to standard error. The prefix ""
selects all keys. pontoon keys load reads this format.

If the dump fails, standard output ends with a line that is not JSON, so that load and jq reject it.`,
		Example: `  pontoon keys dump /app/ --out app.jsonl
  pontoon keys dump /app/ | jq -r .key`,
		Args: cli.OneArg("a key prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cmp.Or(o.parse(args), checkRevisionFlag(cmd, "revision", o.revision)); err != nil {
				return err
			}
			if cmd.Flags().Changed("out") && o.out == "" {
				return &cli.UsageError{Err: errors.New(`invalid --out "": expected the file to write`)}
			}
			err := o.WithConn(cmd.Context(), func(ctx context.Context, c *cli.Conn) error { return o.run(ctx, cmd, c) })
			stdout := cmd.OutOrStdout()
			redirected := o.out == "" && !term.IsTerminal(stdout)
			if err != nil && redirected {
				_ = keyfile.MarkIncomplete(term.Raw(stdout)) // the output itself may be what has failed
			}
			return err
		},
	}
	fs := cmd.Flags()
	o.Register(fs)
	o.register(cmd)
	fs.Int64Var(&o.revision, "revision", 0, "revision to read (default: the current one)")
	fs.StringVar(&o.out, "out", "", "write to this new file, which appears only when it is complete (default: standard output)")
	cli.AliasFlag(cmd, "output", "out")
	return cmd
}

func (o *dumpOptions) run(ctx context.Context, cmd *cobra.Command, c *cli.Conn) error {
	stdout, stderr := cmd.OutOrStdout(), cmd.ErrOrStderr()
	if err := o.resolve(ctx, c, stderr); err != nil {
		return err
	}
	revision, err := o.fixRevision(ctx, c, o.revision)
	if err != nil {
		return o.explainDenial(err, "read")
	}
	scan := bulk.Scan{Span: o.span(), Revision: revision}
	dumpBuffered := func(w io.Writer) error {
		buffered := bufio.NewWriterSize(w, 256<<10)
		err := o.dump(ctx, c, scan, buffered, stderr)
		return cmp.Or(err, buffered.Flush()) // also after a failure, whose mark needs a line of its own
	}
	switch {
	case o.out != "":
		err = createFile(o.out, dumpBuffered)
	case term.IsTerminal(stdout):
		err = o.dump(ctx, c, scan, term.Unbroken(stdout), io.Discard) // progress would mix with the lines
	default:
		err = dumpBuffered(term.Raw(stdout))
	}
	if err != nil {
		return o.explainRead(ctx, c, revision, err)
	}
	fmt.Fprintf(stderr, "Dumped %s at revision %d.\n", count(o.keys, "key"), revision)
	if o.leased > 0 {
		fmt.Fprintf(stderr, "That includes %s, which pontoon keys load will skip.\n", count(o.leased, "leased key"))
	}
	return nil
}

func (o *dumpOptions) dump(ctx context.Context, c *cli.Conn, scan bulk.Scan, out, progress io.Writer) error {
	file := keyfile.NewWriter(out)
	counter := bulk.NewCounter(progress, "read")
	defer counter.End()
	return scan.Each(ctx, c.KV, func(kv *mvccpb.KeyValue) error {
		o.keys++
		if kv.Lease != 0 {
			o.leased++
		}
		counter.Tell(o.keys)
		kv.Key = o.visible(kv.Key)
		if err := file.Write(kv); err != nil {
			return fmt.Errorf("failed to write the dump: %w", err)
		}
		return nil
	})
}

// createFile writes a new file that only its owner can read. The file appears only when it is complete.
func createFile(path string, write func(io.Writer) error) (err error) {
	if err := checkAbsent(path); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".pontoon-dump-*")
	if err != nil {
		return fmt.Errorf("failed to create %s: %w", path, err)
	}
	defer func() {
		if err != nil {
			_ = f.Close()
			_ = os.Remove(f.Name())
		}
	}()
	if err := write(f); err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("failed to write %s: %w", path, err)
	}
	if err := checkAbsent(path); err != nil { // another dump may have finished meanwhile
		return err
	}
	return os.Rename(f.Name(), path)
}

func checkAbsent(path string) error {
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s already exists: choose another path, or remove the file", path)
	}
	return nil
}
