package admincmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// auditOptions say which lines of the audit log are wanted.
type auditOptions struct {
	cli.ViewOptions
	prefix, since, until string
	lease                string
	tenant               cli.TenantFlag
	req                  pontoonpb.AuditRequest
}

func newAuditCommand() *cobra.Command {
	var o auditOptions
	cmd := &cobra.Command{
		Use:   "audit [KEY]",
		Short: "Search the audit log",
		Long: `Search the audit logs of all nodes. They record changes to users, roles, members and settings, as well as
compactions, snapshots and all denied requests. Nodes started with --audit=writes also record every put,
delete, transaction and lease operation, and those with --audit-reads record the reads of some prefixes.`,
		Example: `  pontoon audit --since 1h
  pontoon audit /registry/pods/default/web --since 1h     # or with --key
  pontoon audit --prefix /registry/secrets/ --op delete   # also in transactions
  pontoon audit --by alice --since 21:30 --until 21:45 -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			o.prefix = cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), o.prefix)
			if err := o.read(args, time.Now()); err != nil {
				return &cli.UsageError{Err: err}
			}
			if err := o.tenant.Check(len(o.req.Key) > 0 || o.prefix != ""); err != nil {
				return err
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				if err := o.tenant.Resolve(ctx, a, &o.prefix); err != nil {
					return nil, err
				}
				if o.prefix != "" {
					o.req.Key, o.req.RangeEnd = []byte(o.prefix), []byte(clientv3.GetPrefixRangeEnd(o.prefix))
				}
				return newAuditTable(ctx, a, &o.req)
			})
		},
	}
	o.Register(cmd)
	fs := cmd.Flags()
	fs.Lookup("key").Usage = "with --cert, path to the client's TLS private key; otherwise an alias for the KEY argument"
	fs.StringVar(&o.prefix, "prefix", "", "show only requests for keys with this prefix")
	o.tenant.Register(cmd, "show only requests for the keys of this tenant")
	fs.StringVar(&o.req.User, "by", "", "show only requests by this user (or certificate name, if auth is disabled)")
	fs.StringVar(&o.req.Method, "method", "", "show only requests to this method, such as Put, Txn or UserAdd")
	fs.StringVar(&o.req.Op, "op", "", "show only requests that do this to a key, whatever their method: "+strings.Join(audit.Ops, ", "))
	cli.Complete(cmd, "op", audit.Ops...)
	fs.StringVar(&o.lease, "lease", "", "show only the grant, the puts and the end of the lease with this hexadecimal ID")
	fs.StringVar(&o.since, "since", "", "start of the time window: a duration ago (1h30m, 2d) or a time (21:30, 2026-12-18 21:30)")
	fs.StringVar(&o.until, "until", "", "end of the time window: a duration ago (1h30m, 2d) or a time (21:30, 2026-12-18 21:30)")
	fs.Int64VarP(&o.req.Limit, "limit", "n", 1000, "maximum number of records to show; the newest are kept")
	return cmd
}

// read completes the request from the arguments and flags.
func (o *auditOptions) read(args []string, now time.Time) (err error) {
	// All commands have --key for the key of the client's certificate. Without --cert that is meaningless, so here
	// --key is then taken as the etcd key to filter by.
	if f := o.Flags.Lookup("key"); f.Changed && !o.Flags.Changed("cert") {
		args = append(args, f.Value.String())
		f.Changed = false // so that the environment can still set it
		if err := f.Value.Set(""); err != nil {
			return err
		}
	}
	switch {
	case len(args) > 1, len(args) == 1 && o.prefix != "":
		return errors.New("specify either one key or --prefix")
	case len(args) == 1:
		if o.req.Key, err = cli.ParseKey(args[0]); err != nil {
			return err
		}
	}
	if err := audit.CheckMethod(o.req.Method); err != nil {
		return fmt.Errorf("--method: %w", err)
	}
	if err := audit.CheckOp(o.req.Op); err != nil {
		return fmt.Errorf("--op: %w", err)
	}
	if o.lease != "" {
		if o.req.Lease, err = parseLeaseID(o.lease); err != nil {
			return err
		}
	}
	if o.req.Limit < 1 {
		return errors.New("invalid --limit: expected a positive number")
	}
	if o.req.SinceNs, err = parseAgo("since", o.since, now); err != nil {
		return err
	}
	o.req.UntilNs, err = parseAgo("until", o.until, now)
	return err
}

// parseAgo reads a time, or how long ago it was. It returns Unix nanoseconds, and 0 for an empty text.
func parseAgo(flag, text string, now time.Time) (int64, error) {
	if text == "" {
		return 0, nil
	}
	t, err := cli.ParseMoment(text, now)
	if err != nil {
		return 0, fmt.Errorf("--%s: %w", flag, err)
	}
	return t.UnixNano(), nil
}

// auditTable is the output of audit.
type auditTable struct {
	Records []audit.Record `json:"records"` // as in the nodes' files
	More    bool           `json:"more"`    // there are older ones
	Errors  []string       `json:"errors,omitempty"`
}

func newAuditTable(ctx context.Context, a *cli.Conn, req *pontoonpb.AuditRequest) (*auditTable, error) {
	resp, err := a.Audit(ctx, req)
	if err != nil {
		return nil, err
	}
	t := &auditTable{Records: []audit.Record{}, More: resp.More, Errors: resp.Errors}
	for _, line := range resp.Lines {
		var r audit.Record
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, fmt.Errorf("failed to parse an audit log record: %w", err)
		}
		t.Records = append(t.Records, r)
	}
	return t, nil
}

func (t *auditTable) Warnings() []string {
	if !t.More {
		return t.Errors
	}
	return append([]string{"older records were omitted; narrow the time window or raise --limit"}, t.Errors...)
}

func (t *auditTable) Print(w io.Writer, wide bool) error {
	head := []string{"TIME", "NODE", "USER", "ADDRESS", "METHOD", "WHAT", "REVISION", "OUTCOME"}
	out := term.NewTable(w, wide, head, "CODE", "CERTIFICATE", "SERIAL")
	out.Spare, out.Prose = []string{"REVISION", "NODE", "ADDRESS"}, "WHAT"
	for i := range t.Records {
		r := &t.Records[i]
		if r.Lost > 0 {
			what := humanize.Count(int(r.Lost), "record") + " lost before this point"
			out.Row(cli.TimeText(r.Time), r.Node, "-", "-", "-", what, "-", "-", "-", "-", "-")
		}
		if r.Method == "" && r.Refusals == 0 {
			continue
		}
		what, outcome := whatText(r), outcomeText(r)
		if r.Refusals > 0 {
			what, outcome = humanize.Count(int(r.Refusals), "more call")+" within a second", audit.Refused
		}
		user := cli.OrNone(cmp.Or(r.User, r.Certificate))
		out.Row(cli.TimeText(r.Time), r.Node, user, cli.OrNone(r.Address), cli.OrNone(r.Method), what,
			numberOrNone(r.Revision), outcome, cli.OrNone(r.Code), cli.OrNone(r.Certificate), cli.OrNone(r.Serial))
	}
	return out.End()
}

func outcomeText(r *audit.Record) string {
	if r.Succeeded != nil && !*r.Succeeded {
		return "compare failed"
	}
	return cmp.Or(r.Outcome, "done")
}

// whatText prints the keys of a call, and what else it names.
func whatText(r *audit.Record) string {
	var parts []string
	if r.Part > 0 {
		parts = append(parts, fmt.Sprintf("(part %d)", r.Part))
	}
	op := ""
	for _, k := range r.Keys {
		if k.Op != op { // consecutive keys share it
			op = k.Op
			parts = append(parts, op)
		}
		text := `"` + k.Key + `"`
		if k.End == `\x00` {
			text = "[" + text + ", end)"
		} else if k.End != "" {
			text = "[" + text + `, "` + k.End + `")`
		}
		if k.Bytes > 0 {
			text += fmt.Sprintf("… (%d bytes)", k.Bytes)
		}
		if k.Lease != "" {
			text += " (lease " + k.Lease + ")"
		}
		if k.Deleted != nil {
			text += fmt.Sprintf(" (%d deleted)", *k.Deleted)
		}
		parts = append(parts, text)
	}
	if r.MoreKeys > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", r.MoreKeys))
	}
	for _, name := range slices.Sorted(maps.Keys(r.Request)) {
		parts = append(parts, name+"="+r.Request[name])
	}
	return cli.OrNone(strings.Join(parts, " "))
}
