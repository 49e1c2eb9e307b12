package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// newActivityCommand completes a command that shows what the nodes are busy with.
func newActivityCommand(
	cmd *cobra.Command,
	look func(ctx context.Context, a *cli.Conn, r *pontoonpb.ActivityRequest) (cli.Answer, error),
) *cobra.Command {
	limit := cmd.Flags().Uint32P("limit", "n", 20, "maximum number of entries to show, up to 1000")
	return cli.NewView(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		_ = a.LearnNames(ctx)
		return look(ctx, a, &pontoonpb.ActivityRequest{Limit: *limit})
	})
}

func newSlowCommand() *cobra.Command {
	var since time.Time
	cmd := newActivityCommand(&cobra.Command{
		Use:   "slow",
		Short: "List recent slow requests with a latency breakdown",
		Long: `List recent requests that took longer than their node's --warning-unary-request-duration, newest first.
Each request is followed by its phases, with the range and node that accounted for most of the time.`,
		Example: "  pontoon debug slow\n  pontoon debug slow -o wide           # include client addresses",
	}, func(ctx context.Context, a *cli.Conn, r *pontoonpb.ActivityRequest) (cli.Answer, error) {
		resp, err := a.Slow(ctx, r)
		v := newSlowView(a, resp)
		v.Requests = slices.DeleteFunc(v.Requests, func(r slowRequest) bool { return r.Time.Before(since) })
		return v, err
	})
	cli.RegisterSince(cmd, &since)
	return cmd
}

func newWatchersCommand() *cobra.Command {
	return newActivityCommand(&cobra.Command{
		Use:   "watchers",
		Short: "List lagging and busy watchers",
		Long: `List the watchers on all nodes: lagging watchers first, then the busiest. LAG is the age of the oldest
event that the client has not received yet.`,
		Example: "  pontoon top watchers\n  pontoon top watchers --watch",
	}, func(ctx context.Context, a *cli.Conn, r *pontoonpb.ActivityRequest) (cli.Answer, error) {
		resp, err := a.Watchers(ctx, r)
		return newWatchersView(a, resp), err
	})
}

func newTransactionsCommand() *cobra.Command {
	return newActivityCommand(&cobra.Command{
		Use:   "transactions",
		Short: "List transactions with long-held locks",
		Long: `List cross-range transactions that have held locks for more than 2s, and how each will be resolved. Other
writes to the locked keys are blocked until then. The ANCHOR range decides whether the transaction commits.`,
		Example: "  pontoon debug transactions",
	}, func(ctx context.Context, a *cli.Conn, r *pontoonpb.ActivityRequest) (cli.Answer, error) {
		resp, err := a.Transactions(ctx, r)
		return newTransactionsView(a, resp), err
	})
}

// slowView is the output of slow.
type slowView struct {
	Requests []slowRequest `json:"requests"`
	cli.Partial
}

type slowRequest struct {
	Time     time.Time  `json:"time"` // when the request ended
	Node     string     `json:"node"`
	Method   string     `json:"method"`
	Key      string     `json:"key"`
	RangeEnd string     `json:"rangeEnd,omitempty"`
	What     string     `json:"what"`
	Took     float64    `json:"tookSeconds"`
	Parts    []slowPart `json:"parts"`
	Client   string     `json:"client,omitempty"`
	User     string     `json:"user,omitempty"`
	Error    string     `json:"error,omitempty"`
}

type slowPart struct {
	Text  string  `json:"text"`
	Took  float64 `json:"tookSeconds"`
	Range uint64  `json:"range,omitempty"`
	Node  string  `json:"node,omitempty"`
}

func newSlowView(a *cli.Conn, resp *pontoonpb.SlowResponse) *slowView {
	v := &slowView{Requests: []slowRequest{}, Errors: resp.GetErrors()}
	for _, r := range resp.GetRequests() {
		row := slowRequest{
			Time: time.UnixMilli(r.TimeUnixMs).
				UTC(),
			Node: a.NodeName(r.Node), Method: r.Method, Key: string(r.Key),
			RangeEnd: string(r.RangeEnd), What: r.What, Took: micros(r.TookUs).Seconds(), Parts: []slowPart{},
			Client: r.Client, User: r.User, Error: r.Error,
		}
		for _, p := range r.Parts {
			part := slowPart{Text: p.Text, Took: micros(p.TookUs).Seconds(), Range: p.RangeId, Node: a.OptionalNode(p.Node)}
			row.Parts = append(row.Parts, part)
		}
		v.Requests = append(v.Requests, row)
	}
	return v
}

func micros(n int64) time.Duration { return time.Duration(n) * time.Microsecond }

// lineMax is the width that tables should have.
const lineMax = 80

// showsWholeKeys reports whether a table shortens nothing: in the wide format, and outside a terminal.
func showsWholeKeys(w io.Writer, wide bool) bool { return wide || term.WidthOf(w) == 0 }

// wholeKeys names the keys of a request or a watcher exactly. label is the node's short name for them, which is all
// that a user gets who may not see keys.
func wholeKeys(key, rangeEnd, label string) string {
	if key == "" && rangeEnd == "" {
		return label
	}
	return keynames.Whole([]byte(key), []byte(rangeEnd))
}

func (v *slowView) Print(w io.Writer, wide bool) error {
	if len(v.Requests) == 0 {
		_, err := fmt.Fprintln(w, "No recent slow requests.")
		return err
	}
	const format = "01-02 15:04:05"
	t := term.NewTable(w, wide, []string{"TIME", "TOOK", "REQUEST AND PHASES"}, "NODE", "CLIENT",
		"USER", "ERROR")
	whole := showsWholeKeys(w, wide)
	text := func(s string) string {
		if whole {
			return s
		}
		return term.Shortened(s, term.WidthOf(w)-len(format)-len("  999ms  "))
	}
	for _, r := range v.Requests {
		_, method, _ := strings.Cut(r.Method, "/")
		what := r.What
		if whole {
			what = wholeKeys(r.Key, r.RangeEnd, r.What)
		}
		t.Row(r.Time.Local().Format(format), humanize.Latency(seconds(r.Took)), text(method+" "+what),
			r.Node, cli.OrNone(r.Client), cli.OrNone(r.User), cli.OrNone(withoutCode(r.Error)))
		for _, p := range r.Parts {
			if p.Took < r.Took/10 {
				continue
			}
			where := ""
			if p.Range != 0 {
				where = fmt.Sprintf(", range %d", p.Range)
			}
			if p.Node != "" {
				where += " on " + p.Node
			}
			t.Row("", humanize.Latency(seconds(p.Took)), text("  "+p.Text+where), "", "", "", "")
		}
		if r.Error != "" && !wide {
			t.Row("", "", text("  error: "+withoutCode(r.Error)), "", "", "", "")
		}
	}
	return t.End()
}

// withoutCode returns the text of an error without what gRPC puts before it.
func withoutCode(text string) string {
	if _, said, ok := strings.Cut(text, " desc = "); ok && strings.HasPrefix(text, "rpc error: ") {
		return said
	}
	return text
}

// watchersView is the output of watchers.
type watchersView struct {
	Total    int64        `json:"total"`
	Watchers []watcherRow `json:"watchers"`
	cli.Partial
}

type watcherRow struct {
	Node     string  `json:"node"`
	Client   string  `json:"client"`
	User     string  `json:"user,omitempty"`
	Key      string  `json:"key"`
	RangeEnd string  `json:"rangeEnd,omitempty"`
	What     string  `json:"what"`
	Late     float64 `json:"lateSeconds"` // 0: it has all events
	Revision int64   `json:"revision"`
	Events   float64 `json:"eventsPerSecond"`
}

func newWatchersView(a *cli.Conn, resp *pontoonpb.WatchersResponse) *watchersView {
	v := &watchersView{Total: resp.GetTotal(), Watchers: []watcherRow{}, Errors: resp.GetErrors()}
	for _, r := range resp.GetWatchers() {
		v.Watchers = append(v.Watchers, watcherRow{
			Node: a.NodeName(
				r.Node,
			), Client: r.Client, User: r.User, Key: string(r.Key), RangeEnd: string(r.RangeEnd),
			What: r.What, Late: (time.Duration(r.LateMs) * time.Millisecond).Seconds(), Revision: r.Revision,
			Events: r.Events,
		})
	}
	return v
}

func (v *watchersView) Print(w io.Writer, wide bool) error {
	if v.Total == 0 {
		_, err := fmt.Fprintln(w, "No watchers.")
		return err
	}
	t := term.NewTable(w, wide, []string{"LAG", "EVENTS/S", "NODE", "CLIENT", "WATCHES"}, "REVISION", "USER")
	for _, r := range v.Watchers {
		late, what := "-", term.Shortened(r.What, 36)
		if r.Late > 0 {
			late = humanize.Latency(seconds(r.Late))
		}
		if showsWholeKeys(w, wide) {
			what = wholeKeys(r.Key, r.RangeEnd, r.What)
		}
		t.Row(late, humanize.Rate(r.Events), r.Node, cli.OrNone(r.Client), what, r.Revision, cli.OrNone(r.User))
	}
	if err := t.End(); err != nil || int(v.Total) == len(v.Watchers) {
		return err
	}
	_, err := fmt.Fprintf(w, "\nShowing %d of %d watchers; raise --limit to see more.\n", len(v.Watchers), v.Total)
	return err
}

// transactionsView is the output of transactions.
type transactionsView struct {
	Transactions []transactionRow `json:"transactions"`
	cli.Partial
}

type transactionRow struct {
	ID      string   `json:"id"`
	Node    string   `json:"node"` // the leader of the range
	Range   uint64   `json:"range"`
	Anchor  uint64   `json:"anchor"`
	Age     float64  `json:"ageSeconds"`
	Locks   uint32   `json:"locks"`
	Keys    []string `json:"keys"` // a sample of the locked keys
	Waiting uint32   `json:"waiting"`
	State   string   `json:"state"`
}

func newTransactionsView(a *cli.Conn, resp *pontoonpb.TransactionsResponse) *transactionsView {
	v := &transactionsView{Transactions: []transactionRow{}, Errors: resp.GetErrors()}
	for _, r := range resp.GetTransactions() {
		row := transactionRow{
			ID: r.Id, Node: a.NodeName(r.Node), Range: r.RangeId, Anchor: r.Anchor,
			Age: (time.Duration(r.AgeMs) * time.Millisecond).Seconds(), Locks: r.Locks, Keys: []string{},
			Waiting: r.Waiting, State: r.State,
		}
		for _, k := range r.Keys {
			row.Keys = append(row.Keys, string(k))
		}
		v.Transactions = append(v.Transactions, row)
	}
	return v
}

func (v *transactionsView) Print(w io.Writer, wide bool) error {
	if len(v.Transactions) == 0 {
		_, err := fmt.Fprintln(w, "No transaction has held locks for more than 2s.")
		return err
	}
	t := term.NewTable(w, wide, []string{"ID", "AGE", "RANGE", "NODE", "ANCHOR", "LOCKS", "WAITING", "KEYS"})
	for _, r := range v.Transactions {
		keys := strings.Trim(fmt.Sprintf("%q", r.Keys), "[]")
		if !wide && len(r.Keys) > 1 {
			keys = strconv.Quote(r.Keys[0])
		}
		if more := int(r.Locks); more > len(r.Keys) || !wide && more > 1 {
			keys += " …"
		}
		t.Row(r.ID, humanize.Latency(seconds(r.Age)), r.Range, r.Node, r.Anchor, r.Locks, r.Waiting, keys)
	}
	if err := t.End(); err != nil {
		return err
	}
	var told []string
	for _, r := range v.Transactions {
		line := r.ID + "  " + r.State
		if !slices.Contains(told, line) {
			told = append(told, line)
			fmt.Fprintln(w)
			wrapped(w, len(r.ID)+2, line)
		}
	}
	return nil
}

// wrapped prints a text in lines of a terminal's width. All but the first are indented.
func wrapped(w io.Writer, indent int, text string) {
	line := ""
	for _, word := range strings.SplitAfter(text, " ") {
		if len(line)+len(strings.TrimRight(word, " ")) > lineMax {
			fmt.Fprintln(w, strings.TrimRight(line, " "))
			line = strings.Repeat(" ", indent)
		}
		line += word
	}
	fmt.Fprintln(w, line)
}
