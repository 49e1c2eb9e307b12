package keyscmd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

type usageOptions struct {
	cli.ViewOptions
	scope
	depth, limit int
	revision     int64
	estimate     bool
}

func newUsageCommand() *cobra.Command {
	o := &usageOptions{}
	o.DialOptions = smallWindow()
	cmd := &cobra.Command{
		Use:   "du [PREFIX]",
		Short: "Show which directories under a prefix are largest",
		Long: `Show the number of keys and their size for a prefix, and for its largest directories. The size is the exact sum
of keys and values at one revision, without history, compression or replicas. The command reads every value,
unless --estimate takes the figures from the statistics of the ranges.`,
		Example: "  pontoon keys du\n  pontoon keys du /registry/ --depth 2 --estimate",
		Args:    optionalPrefix,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cmp.Or(o.parse(args), checkLimit(o.limit), checkRevisionFlag(cmd, "revision", o.revision)); err != nil {
				return err
			}
			if o.depth < 0 {
				return cli.Usagef("invalid --depth %d: expected 0 or more", o.depth)
			}
			if o.estimate && o.revision != 0 {
				return cli.Usagef("--estimate cannot be combined with --revision: the statistics have no history")
			}
			return o.Show(cmd, func(ctx context.Context, c *cli.Conn) (cli.Answer, error) {
				if err := o.resolve(ctx, c, cmd.ErrOrStderr()); err != nil {
					return nil, err
				}
				if o.estimate {
					report, err := o.estimateUsage(ctx, c)
					return report, o.explainDenial(err, "read")
				}
				return o.measure(ctx, c, cmd.ErrOrStderr())
			})
		},
	}
	o.RegisterConnection(cmd.Flags())
	o.RegisterOutput(cmd)
	o.register(cmd)
	fs := cmd.Flags()
	fs.IntVar(&o.depth, "depth", 1, "levels of directories to show")
	fs.IntVarP(&o.limit, "limit", "n", 20, "maximum number of directories")
	fs.BoolVar(&o.estimate, "estimate", false, "estimate the figures at once, without reading the keys")
	fs.Int64Var(&o.revision, "revision", 0, "revision to read (default: the current one)")
	return cmd
}

func (o *usageOptions) measure(ctx context.Context, c *cli.Conn, stderr io.Writer) (*usageReport, error) {
	revision, err := o.fixRevision(ctx, c, o.revision)
	if err != nil {
		return nil, o.explainDenial(err, "read")
	}
	sums := &directorySums{depth: o.depth, limit: o.limit, total: directory{prefix: o.prefix}}
	counter := bulk.NewCounter(stderr, "read")
	err = bulk.Scan{Span: o.span(), Revision: revision}.Each(ctx, c.KV, func(kv *mvccpb.KeyValue) error {
		sums.add(o.visible(kv.Key), len(kv.Value))
		counter.Tell(sums.total.keys)
		return nil
	})
	counter.End()
	if err != nil {
		return nil, o.explainRead(ctx, c, revision, err)
	}
	fmt.Fprintf(stderr, "Read %s at revision %d.\n", count(sums.total.keys, "key"), revision)
	return sums.report(revision), nil
}

// directory is the sum of the keys with a prefix.
type directory struct {
	prefix      []byte
	keys, bytes int64
}

func (d *directory) add(size int64) {
	d.keys++
	d.bytes += size
}

// directorySums finds the largest directories among keys in ascending order. The keys of a directory are adjacent, so it
// keeps only the directories of the current key, and the largest so far.
type directorySums struct {
	depth, limit int

	total   directory
	direct  directory   // the keys that are in no directory below the prefix
	open    []directory // those of the last key, outermost first
	largest []directory
	omitted int64
}

func (s *directorySums) add(key []byte, valueBytes int) {
	for len(s.open) > 0 && !bytes.HasPrefix(key, s.open[len(s.open)-1].prefix) {
		s.closeInnermost()
	}
	for len(s.open) < s.depth {
		parent := s.total.prefix
		if len(s.open) > 0 {
			parent = s.open[len(s.open)-1].prefix
		}
		child := childDirectory(key, len(parent))
		if child == nil {
			break
		}
		s.open = append(s.open, directory{prefix: bytes.Clone(child)})
	}
	size := int64(len(key) + valueBytes)
	s.total.add(size)
	if childDirectory(key, len(s.total.prefix)) == nil {
		s.direct.add(size)
	}
	for i := range s.open {
		s.open[i].add(size)
	}
}

// childDirectory returns a key up to its next slash after a parent directory, or nil if there is none. As in ls, a
// leading slash is not a separator.
func childDirectory(key []byte, parentLen int) []byte {
	from := min(parentLen+1, len(key))
	slash := bytes.IndexByte(key[from:], '/')
	if slash < 0 {
		return nil
	}
	return key[:from+slash+1]
}

func (s *directorySums) closeInnermost() {
	last := len(s.open) - 1
	s.largest = append(s.largest, s.open[last])
	s.open = s.open[:last]
	if len(s.largest) >= 2*s.limit {
		s.keepLargest()
	}
}

func (s *directorySums) keepLargest() {
	slices.SortFunc(s.largest, func(a, b directory) int {
		return cmp.Or(cmp.Compare(b.bytes, a.bytes), bytes.Compare(a.prefix, b.prefix))
	})
	kept := min(len(s.largest), s.limit)
	s.omitted += int64(len(s.largest) - kept)
	s.largest = s.largest[:kept]
}

// finish must follow the last add.
func (s *directorySums) finish() {
	for len(s.open) > 0 {
		s.closeInnermost()
	}
	s.keepLargest()
}

// report must follow the last add.
func (s *directorySums) report(revision int64) *usageReport {
	s.finish()
	report := &usageReport{Revision: revision, Total: s.total.row(), Directories: []usageRow{}, Omitted: s.omitted}
	report.Direct = usageRow{Keys: s.direct.keys, Bytes: s.direct.bytes, text: "(in no directory)"}
	for _, dir := range s.largest {
		report.Directories = append(report.Directories, dir.row())
	}
	return report
}

// usageReport is the answer of du.
type usageReport struct {
	Revision    int64      `json:"revision"`
	Total       usageRow   `json:"total"`
	Directories []usageRow `json:"directories"`
	Direct      usageRow   `json:"direct"`  // the keys that are in no directory below the prefix
	Omitted     int64      `json:"omitted"` // smaller directories beyond --limit

	Estimated   bool `json:"estimated,omitempty"`
	cli.Remarks      // about directories that an estimate has not looked at
}

type usageRow struct {
	Prefix       *string `json:"prefix,omitempty"`
	PrefixBase64 []byte  `json:"prefixBase64,omitempty"`
	Keys         int64   `json:"keys"`
	Bytes        int64   `json:"bytes"`

	text string // the prefix in a table
}

func (d *directory) row() usageRow {
	prefix := keyfile.KeyOf(d.prefix)
	return usageRow{Prefix: prefix.Key, PrefixBase64: prefix.KeyBase64, Keys: d.keys, Bytes: d.bytes, text: keyText(d.prefix)}
}

// Print implements cli.Answer.
func (r *usageReport) Print(w io.Writer, wide bool) error {
	table := term.NewTable(w, wide, []string{"PREFIX", "KEYS", "SIZE"})
	rows := slices.Concat([]usageRow{r.Total}, r.Directories)
	if r.Direct.Keys > 0 {
		rows = append(rows, r.Direct)
	}
	about := ""
	if r.Estimated {
		about = "~"
	}
	for _, row := range rows {
		table.Row(row.text, about+humanize.Number(int(row.Keys)), about+humanize.Bytes(uint64(row.Bytes)))
	}
	if err := table.End(); err != nil || r.Omitted == 0 {
		return err
	}
	_, err := fmt.Fprintf(w, "and %s; raise --limit to see more\n", count(r.Omitted, "smaller directory"))
	return err
}
