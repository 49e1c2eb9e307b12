package keyscmd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type dumpOptions struct {
	cli.ViewOptions
	scope
	from backupcmd.Origin
	out  string

	stdout, stderr io.Writer
	dumpID         string // identifies the keys, so that a part is not resumed with others
	unlisted       bool   // the keys may belong to tenants that the command cannot list
	resumed        *part
	written        keyfile.Summary
	records        int64 // skipped
}

func newDumpCommand() *cobra.Command {
	o := &dumpOptions{}
	o.DialOptions = smallWindow()
	cmd := &cobra.Command{
		Use:   "dump PREFIX",
		Short: "Write the keys of a prefix as JSON Lines",
		Long: `Write the keys of a prefix, at one revision and in key order, with one JSON object on each line. A key or value
that is not UTF-8 is in the field keyBase64 or valueBase64. The revision is printed to standard error. The prefix ""
selects all keys. pontoon keys load reads this format. With --from, the keys come from a backup, without a cluster.

If a dump from the cluster to --out is interrupted, run it again within ten minutes, or later with its --revision, to
resume it. --output formats the summary of such a dump. Without --out, a failed dump ends with a line that is not
JSON, so that load and jq reject it.`,
		Example: `  pontoon keys dump /app/ --out app.jsonl
  pontoon keys dump /app/ --at 10:42 | jq -r .key
  pontoon keys dump /app/ --at 10:42 --from s3://backups --out old.jsonl`,
		Args: cli.OneArg("a key prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cmp.Or(o.parse(args), o.CheckOutput(), openPast(cmd, &o.from)); err != nil {
				return err
			}
			if cmd.Flags().Changed("out") && o.out == "" {
				return cli.Usagef(`invalid --out "": expected the file to write`)
			}
			o.stdout, o.stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
			cmd.SetOut(o.stderr) // standard output has only the keys, or the summary
			err := o.run(cmd)
			redirected := o.out == "" && !term.IsTerminal(o.stdout)
			if err != nil && redirected {
				_ = keyfile.MarkIncomplete(term.Raw(o.stdout)) // the output itself may be what has failed
			}
			return err
		},
	}
	fs := cmd.Flags()
	o.RegisterConnection(fs)
	o.RegisterOutput(cmd)
	o.register(cmd)
	registerPast(cmd, &o.from, "revision", "now, or the latest backup")
	fs.StringVar(&o.out, "out", "", "write to this new file, which appears only when it is complete (default: standard output)")
	fs.BoolVar(&o.from.Force, "force", false,
		"proceed even if the prefix is ambiguous, or the keys predate their tenant, are being adopted or are partly missing from the backup")
	cli.AliasFlag(cmd, "output", "out")
	return cmd
}

func (o *dumpOptions) run(cmd *cobra.Command) error {
	if err := checkAbsent(o.out); err != nil {
		return err
	}
	if o.from.Location == "" {
		return o.WithConn(cmd.Context(), o.dumpCluster)
	}
	o.from.Tenant = o.tenantFlag.Name
	namespace, err := o.from.PrepareDump(cmd, o.prefix)
	if err != nil {
		return err
	}
	o.tenant = &pontoonpb.AuthTenant{Prefix: namespace}
	o.unlisted = true
	o.identify(o.from.Location)
	err = o.dump(func(span bulk.Span) bulk.Source { return o.from.Keys(cmd.Context(), span) })
	if err != nil && cmd.Context().Err() != nil {
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted")}
	}
	return err
}

func (o *dumpOptions) dumpCluster(ctx context.Context, c *cli.Conn) error {
	if err := o.resolve(ctx, c, o.stderr); err != nil {
		return err
	}
	if err := resolveTime(ctx, c, &o.from, o.stderr); err != nil {
		return err
	}
	revision, err := o.fixRevision(ctx, c, o.from.Revision)
	if err != nil {
		return o.explainDenial(err, "read")
	}
	if err := o.findResumed(ctx, c); err != nil {
		return err
	}
	if o.resumed != nil {
		revision = o.resumed.revision
	}
	o.unlisted = o.from.Revision != 0 // they may have been deleted since
	o.from.Revision = revision
	if err := o.checkTenants(ctx, c); err != nil {
		return err
	}
	err = o.dump(func(span bulk.Span) bulk.Source {
		return history(ctx, c, bulk.Scan{Span: span, Revision: revision}, o.from.Force)
	})
	if isCompacted(err) {
		return fmt.Errorf("%s: read a backup with --from LOCATION, or if compactions are faster than this command, use "+
			"pontoon snapshot save --prefix", o.compactedText(ctx, c, revision))
	}
	return o.explainDenial(err, "read")
}

// checkTenants rejects a prefix that may have the keys of a tenant's neighbor, or of its predecessor.
func (o *dumpOptions) checkTenants(ctx context.Context, c *cli.Conn) error {
	if o.from.Force || o.tenant != nil || len(o.prefix) == 0 {
		return nil
	}
	tenants, err := lookup.All(ctx, c.GRPC)
	if status.Code(err) == codes.PermissionDenied {
		o.unlisted = true
		return nil
	}
	if err := cmp.Or(err, lookup.CheckPrefix(tenants, string(o.prefix))); err != nil {
		return err
	}
	for _, t := range tenants {
		if tenancy.Overlap(t.Prefix, o.prefix) && o.from.Revision < t.Start {
			return predatesError(o.from.Revision, t)
		}
		if endsInName(o.prefix, t.Prefix) {
			return o.neighborError("tenant " + tenancy.Label(t))
		}
	}
	return nil
}

// checkDirectory stands in for checkTenants if those are unlisted. It rejects a key such as /c10/a for the prefix /c1.
func (o *dumpOptions) checkDirectory(key []byte) error {
	if !o.unlisted || o.from.Force || o.tenantFlag.Name != "" || !endsInName(o.prefix, key) {
		return nil
	}
	slash := bytes.IndexByte(key[len(o.prefix):], '/')
	if slash < 0 {
		return nil
	}
	return o.neighborError("the directory " + bulk.ShortKey(key[:len(o.prefix)+slash+1]) + ", which may be another tenant's")
}

// endsInName reports whether a prefix of a key ends between two letters or digits.
func endsInName(prefix, key []byte) bool {
	rest, ok := bytes.CutPrefix(key, prefix)
	last, _ := utf8.DecodeLastRune(prefix)
	next, _ := utf8.DecodeRune(rest)
	inName := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }
	return ok && inName(last) && inName(next)
}

var errAmbiguous = errors.New("ambiguous prefix")

func (o *dumpOptions) neighborError(neighbor string) error {
	return fmt.Errorf("%w %s: it ends inside the name of %s; complete the prefix, or pass --force", errAmbiguous, bulk.ShortKey(o.prefix), neighbor)
}

// identify sets dumpID. source is the cluster or the backup location.
func (o *dumpOptions) identify(source any) {
	sum := sha256.Sum256(fmt.Appendf(nil, "%v %q %q %d %t", source, o.tenant.GetPrefix(), o.prefix, o.tenant.GetCreated(), o.from.Force))
	o.dumpID = fmt.Sprintf("%x", sum[:8])
}

// findResumed looks for the largest part of this dump whose revision can still be read.
func (o *dumpOptions) findResumed(ctx context.Context, c *cli.Conn) error {
	if o.out == "" {
		return nil
	}
	resp, err := c.KV.Range(ctx, &pb.RangeRequest{Key: o.span().Start, CountOnly: true})
	if err != nil {
		return err
	}
	user, _, _ := strings.Cut(o.Login.User, ":") // each user may have another namespace
	o.identify(fmt.Sprint(resp.Header.ClusterId, " ", user))
	for _, p := range findParts(o.out) {
		requested := p.revision == o.from.Revision || o.from.Revision == 0 && p.recent
		larger := o.resumed == nil || p.size > o.resumed.size
		if p.dumpID == o.dumpID && requested && larger && o.checkRevision(ctx, c, p.revision) == nil {
			o.resumed = &p
		}
	}
	return nil
}

// dump writes the keys and the summary. open returns the keys of a span.
func (o *dumpOptions) dump(open func(bulk.Span) bulk.Source) (err error) {
	switch {
	case o.out != "":
		err = o.writeFile(open)
	case term.IsTerminal(o.stdout):
		err = o.writeLines(open(o.span()), term.Unbroken(o.stdout), io.Discard) // progress would mix with the lines
	default:
		buffered := bufio.NewWriterSize(term.Raw(o.stdout), fileBufferBytes)
		err = o.writeLines(open(o.span()), buffered, o.stderr)
		err = cmp.Or(err, buffered.Flush()) // also after a failure, whose mark needs a line of its own
	}
	if err != nil {
		return err
	}
	summary := &dumpResult{File: o.out, Revision: o.from.Revision, Keys: o.written.Keys, Leased: o.written.Leased, Records: o.records}
	if o.out == "" || o.IsTable() {
		return summary.Print(o.stderr, false)
	}
	return o.Write(o.stdout, o.stderr, summary)
}

func (o *dumpOptions) writeFile(open func(bulk.Span) bulk.Source) error {
	earlier := findParts(o.out)
	file, err := newDraft(o.out, partTag(o.dumpID, o.from.Revision))
	if err != nil {
		return err
	}
	rest := o.span()
	if o.resumed != nil {
		if o.written, err = o.resumed.copyTo(file); err != nil {
			file.discard()
			return fmt.Errorf("failed to resume %s: %w; remove that file to start over", o.resumed.path, err)
		}
		fmt.Fprintf(o.stderr, "Resuming the dump of revision %d after %s.\n", o.from.Revision, count(o.written.Keys, "key"))
	}
	if o.written.Keys > 0 {
		rest.Start = ids.Next(o.full(o.written.LastKey))
	}
	for _, p := range earlier {
		_ = os.Remove(p.path) // it only takes space
	}
	err = o.writeLines(open(rest), file, o.stderr)
	// A backup is verified only once it has been read, so its keys are not kept.
	resumable := o.from.Location == "" && o.written.Keys > 0 && !isCompacted(err) && !errors.Is(err, errAmbiguous)
	if err != nil && resumable && file.close() == nil {
		fmt.Fprintf(o.stderr, "To resume, run the command again with %s, before that is compacted.\n", o.from.RevisionFlag())
		return err
	}
	defer file.discard()
	if err := cmp.Or(err, checkAbsent(o.out)); err != nil { // another dump may have finished meanwhile
		return err
	}
	return file.publish()
}

func (o *dumpOptions) writeLines(source bulk.Source, out, progress io.Writer) error {
	file, span := keyfile.NewWriter(out), o.span()
	counter := bulk.NewCounter(progress, "read")
	defer counter.End()
	return source(func(kv *mvccpb.KeyValue) error {
		if span.Skips(kv.Key) {
			o.records++
			return nil
		}
		if err := o.checkDirectory(kv.Key); err != nil {
			return err
		}
		o.written.Keys++
		if kv.Lease != 0 {
			o.written.Leased++
		}
		counter.Tell(o.written.Keys)
		kv.Key = o.visible(kv.Key)
		if err := file.Write(kv); err != nil {
			return fmt.Errorf("failed to write the dump: %w", err)
		}
		return nil
	})
}

// dumpResult is the summary of a dump.
type dumpResult struct {
	File     string `json:"file"`
	Revision int64  `json:"revision"`
	Keys     int64  `json:"keys"`
	Leased   int64  `json:"keysWithLease"`
	Records  int64  `json:"skippedRecords"`
}

// Print implements cli.Answer.
func (r *dumpResult) Print(w io.Writer, _ bool) error {
	fmt.Fprintf(w, "Dumped %s at revision %d.\n", count(r.Keys, "key"), r.Revision)
	if r.Leased > 0 {
		fmt.Fprintf(w, "That includes %s, which pontoon keys load will skip.\n", count(r.Leased, "leased key"))
	}
	if r.Records > 0 {
		fmt.Fprintf(w, recordsNote, count(r.Records, "key"))
	}
	return nil
}
