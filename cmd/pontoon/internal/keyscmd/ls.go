package keyscmd

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

type listOptions struct {
	cli.ViewOptions
	scope
	limit int
	from  string
}

func newListCommand() *cobra.Command {
	o := &listOptions{}
	cmd := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List the keys and directories directly under a prefix",
		Long: `List the keys and directories directly under a prefix, with the size and revision of each value. A directory is
a prefix that ends in a slash. Its keys are not read, so use pontoon keys du for its size.`,
		Example: "  pontoon keys ls /registry/",
		Args:    optionalPrefix,
		RunE: func(cmd *cobra.Command, args []string) error {
			from, err := o.parseFlags(args)
			if err != nil {
				return err
			}
			return o.Show(cmd, func(ctx context.Context, c *cli.Conn) (cli.Answer, error) {
				if err := o.resolve(ctx, c, cmd.ErrOrStderr()); err != nil {
					return nil, err
				}
				found, err := o.list(ctx, c, from)
				return found, o.explainDenial(err, "read")
			})
		},
	}
	o.Register(cmd)
	o.register(cmd)
	cmd.Flags().IntVarP(&o.limit, "limit", "n", 1000, "maximum number of rows")
	cmd.Flags().StringVar(&o.from, "from", "", "start at this key, to continue a list")
	return cmd
}

func (o *listOptions) parseFlags(args []string) (from []byte, err error) {
	if err := o.parse(args); err != nil {
		return nil, err
	}
	if from, err = cli.ParseKey(o.from); err != nil {
		return nil, err
	}
	if len(from) > 0 && !bytes.HasPrefix(from, o.prefix) {
		return nil, cli.Usagef("invalid --from %q: expected a key with the prefix %q", from, o.prefix)
	}
	return from, checkLimit(o.limit)
}

func (o *listOptions) list(ctx context.Context, c *cli.Conn, from []byte) (*listing, error) {
	found := &listing{Entries: []listEntry{}}
	req := &pontoonpb.KeysRequest{Prefix: o.full(o.prefix), After: o.span().Start, SkipEstimates: true}
	if len(from) > 0 {
		req.After = o.full(from)
	}
	for len(found.Entries) < o.limit {
		req.Limit = uint32(o.limit - len(found.Entries))
		page, err := c.Keys(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, child := range page.Children {
			entry := listEntry{JSONKey: keyfile.KeyOf(o.visible(child.Key)), Directory: child.Directory}
			if !child.Directory {
				entry.Bytes, entry.ModRevision = new(child.Bytes), child.ModRevision
			}
			found.Entries = append(found.Entries, entry)
		}
		if len(page.Next) == 0 {
			return found, nil
		}
		req.After, req.Revision = page.Next, page.Revision
	}
	found.Next = new(keyfile.KeyOf(o.visible(req.After)))
	return found, nil
}

// listing is the answer of ls.
type listing struct {
	Entries []listEntry      `json:"entries"`
	Next    *keyfile.JSONKey `json:"next,omitempty"` // the first entry beyond --limit
}

type listEntry struct {
	keyfile.JSONKey
	Directory   bool   `json:"directory"`
	Bytes       *int64 `json:"bytes,omitempty"`
	ModRevision int64  `json:"modRevision,omitempty"`
}

// Print implements cli.Answer.
func (l *listing) Print(w io.Writer, wide bool) error {
	table := term.NewTable(w, wide, []string{"KEY", "SIZE", "MODIFIED"})
	for _, entry := range l.Entries {
		key := keyText(entry.JSONKey.Bytes())
		if entry.Directory {
			table.Row(key, "-", "-")
		} else {
			table.Row(key, humanize.Bytes(uint64(*entry.Bytes)), entry.ModRevision)
		}
	}
	return table.End()
}

// Warnings implements cli.Warner.
func (l *listing) Warnings() []string {
	if l.Next == nil {
		return nil
	}
	next := cli.ShellQuote(keyText(l.Next.Bytes()))
	return []string{fmt.Sprintf("the list is incomplete: raise --limit, or continue with --from %s", next)}
}
