package admincmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cluster/nodechange"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// presplitMax bounds the ranges that one command makes.
const presplitMax = 4096

var alphabets = map[string]string{"alphanumeric": cli.Alphanumeric, "hex": "0123456789abcdef", "digits": "0123456789", "bytes": allBytes()}

func allBytes() string {
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	return string(all)
}

type presplitOptions struct {
	cli.ChangeOptions
	tenant   cli.TenantFlag
	ranges   int
	alphabet string
	byData   bool
	keep     time.Duration
}

// presplitResult is the output of presplit for programs.
type presplitResult struct {
	Prefix    keyfile.JSONKey   `json:"prefix"`
	SplitKeys []keyfile.JSONKey `json:"splitKeys"`
	DryRun    bool              `json:"dryRun,omitempty"`
}

// Print implements cli.Answer. People have read the preview and the progress.
func (*presplitResult) Print(io.Writer, bool) error { return nil }

func newRangePresplitCommand() *cobra.Command {
	o := &presplitOptions{}
	cmd := &cobra.Command{
		Use:   "presplit PREFIX --ranges N",
		Short: "Split a prefix into equal ranges and scatter them before a bulk load",
		Long: `Split a prefix into N ranges and spread them evenly over the nodes, so that a bulk load uses all nodes from the start.

The ranges are equal if the characters that follow the prefix are drawn evenly from --alphabet. If the prefix already has
keys, --by-data divides them equally. For other keys, choose the bounds with pontoon range split, and then run
pontoon range scatter. After --keep, small ranges are merged again.`,
		Example: `  pontoon range presplit /users/ --ranges 32
  pontoon range presplit /blobs/ --ranges 256 --alphabet hex --keep 72h
  pontoon range presplit /orders/ --ranges 16 --by-data`,
		Args: o.tenant.OrPrefix,
		RunE: o.run,
	}
	o.Needs = cli.OperatorRole
	o.RegisterWithOutput(cmd)
	o.tenant.Register(cmd, "use the prefix of this tenant")
	fs := cmd.Flags()
	fs.BoolVar(&o.NoWait, "no-wait", false, "start the operation and exit without waiting for it to finish")
	fs.IntVar(&o.ranges, "ranges", 0, "number of ranges to split the prefix into")
	fs.StringVar(&o.alphabet, "alphabet", "alphanumeric",
		"characters that follow the prefix: alphanumeric (0-9, a-z), hex, digits, bytes, or the characters themselves")
	fs.BoolVar(&o.byData, "by-data", false, "give each range as many of the existing keys; needs permission to read them")
	fs.DurationVar(&o.keep, "keep", 24*time.Hour, "how long the ranges are not merged, even if they are empty")
	cli.Complete(cmd, "alphabet", slices.Sorted(maps.Keys(alphabets))...)
	return cmd
}

func (o *presplitOptions) run(cmd *cobra.Command, args []string) error {
	prefix, err := parseScatterPrefix(args)
	digits := cmp.Or(alphabets[o.alphabet], o.alphabet)
	switch err = cmp.Or(err, o.CheckOutput()); {
	case err != nil:
		return err
	case o.ranges < 2 || o.ranges > presplitMax:
		return cli.Usagef("invalid --ranges %d: expected 2 to %d", o.ranges, presplitMax)
	case o.keep < time.Second:
		return cli.Usagef("invalid --keep %v: expected at least 1s", o.keep)
	case o.byData && cmd.Flags().Changed("alphabet"):
		return cli.Usagef("expected either --by-data or --alphabet")
	case cli.SplitKeys(nil, digits, o.ranges) == nil:
		return cli.Usagef("invalid --alphabet %q: expected a name or at least two different characters", o.alphabet)
	}
	return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		if err := o.tenant.Resolve(ctx, a, &prefix); err != nil {
			return nil, err
		}
		keys := cli.SplitKeys([]byte(prefix), digits, o.ranges)
		if !o.byData {
			warnOfSkew(ctx, cmd.ErrOrStderr(), a.KV, prefix, keys)
		} else if keys, err = quantileKeys(ctx, a.KV, prefix, o.ranges); err != nil {
			return nil, err
		}
		result := &presplitResult{Prefix: keyfile.KeyOf([]byte(prefix)), DryRun: o.DryRun}
		for _, key := range keys {
			result.SplitKeys = append(result.SplitKeys, keyfile.KeyOf(key))
		}
		return result, presplit(ctx, &o.ChangeOptions, cmd, a, []byte(prefix), keys, o.keep)
	})
}

// quantileKeys returns the keys that divide those of a prefix into n equal parts.
func quantileKeys(ctx context.Context, kv pb.KVClient, prefix string, n int) (keys [][]byte, _ error) {
	span := bulk.Prefix([]byte(prefix))
	all, err := kv.Range(ctx, &pb.RangeRequest{Key: span.Start, RangeEnd: span.End, CountOnly: true})
	if status.Code(err) == codes.PermissionDenied {
		return nil, errors.New("permission denied: --by-data needs a role that may read the prefix")
	} else if err != nil {
		return nil, err
	}
	if all.Count < int64(n) {
		return nil, fmt.Errorf("cannot divide %s into %d ranges: lower --ranges, or omit --by-data", humanize.Count(int(all.Count), "key"), n)
	}
	var seen int64
	err = bulk.Scan{Span: span, Revision: all.Header.Revision, KeysOnly: true}.Each(ctx, kv, func(kv *mvccpb.KeyValue) error {
		if next := int64(len(keys)+1) * all.Count / int64(n); seen == next {
			keys = append(keys, bytes.Clone(kv.Key))
		}
		seen++
		return nil
	})
	return keys, err
}

// warnOfSkew warns if the prefix has enough keys for all ranges, but no split key lies among them. It is silent for a
// user who may not read them.
func warnOfSkew(ctx context.Context, w io.Writer, kv pb.KVClient, prefix string, keys [][]byte) {
	ctx, cancel := context.WithTimeout(ctx, cli.WarningTimeout)
	defer cancel()
	span := bulk.Prefix([]byte(prefix))
	all, err := kv.Range(ctx, &pb.RangeRequest{Key: span.Start, RangeEnd: span.End, Limit: 1, KeysOnly: true})
	if err != nil || all.Count <= int64(len(keys)) {
		return
	}
	others := int64(0)
	if next := slices.IndexFunc(keys, func(key []byte) bool { return bytes.Compare(key, all.Kvs[0].Key) > 0 }); next >= 0 {
		rest, err := kv.Range(ctx, &pb.RangeRequest{Key: keys[next], RangeEnd: span.End, CountOnly: true})
		if err != nil {
			return
		}
		others = rest.Count
	}
	if others == 0 {
		fmt.Fprintf(w, "warning: all %s of the prefix would be in one of its ranges; --by-data divides them equally\n",
			humanize.Count(int(all.Count), "key"))
	}
}

// parseScatterPrefix returns "" if --tenant replaces the argument.
func parseScatterPrefix(args []string) (string, error) {
	if len(args) == 0 {
		return "", nil
	}
	prefix, err := cli.ParseKey(args[0])
	if err == nil && len(prefix) == 0 {
		err = cli.Usagef("invalid prefix: expected at least one character")
	}
	return string(prefix), err
}

func presplit(
	ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, prefix []byte, keys [][]byte, keep time.Duration,
) error {
	out, end := cmd.OutOrStdout(), clientv3.GetPrefixRangeEnd(string(prefix))
	scatter, err := previewScatter(ctx, a, prefix)
	if err != nil {
		return err
	}
	first := &pontoonpb.RangeSplitRequest{Key: prefix, Temporary: true, KeepSeconds: int64(keep / time.Second), Preview: true}
	if _, err := a.RangeSplit(ctx, first); err != nil {
		return err
	}
	list, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{Key: prefix, RangeEnd: []byte(end)})
	if err != nil {
		return err
	}
	if outage := nodechange.Outage(list.Ranges); outage != "" {
		return fmt.Errorf("cannot split the prefix: %s; see pontoon cluster status", outage)
	}
	fmt.Fprintf(out, "The prefix %q will be split into %d ranges, at keys from %q to %q. They stay split for %s.\n",
		prefix, len(keys)+1, keys[0], keys[len(keys)-1], humanize.Duration(keep))
	printLines(out, scatter.Lines...)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	first.Preview = false
	paced := &pacedChanges{out: cmd.ErrOrStderr()}
	if _, err := paced.call(ctx, a.RangeSplit, first); err != nil {
		return err
	}
	if end != "\x00" {
		keys = append(keys, []byte(end))
	}
	// The earlier list may be outdated: only the first split keeps the ranges from being merged.
	if list, err = a.RangeList(ctx, &pontoonpb.RangeListRequest{Key: prefix, RangeEnd: []byte(end)}); err != nil {
		return err
	}
	keys = withoutBounds(keys, list.Ranges)
	progress := cli.Progress{Out: cmd.ErrOrStderr()}
	for i, key := range keys {
		if _, err := paced.call(ctx, a.RangeSplit, &pontoonpb.RangeSplitRequest{Key: key, Temporary: true}); err != nil {
			return fmt.Errorf("failed to split at %q: %s; run the command again to continue", key, cli.Plain(err))
		}
		progress.Tell(cli.Stage{Share: float64(i+1) / float64(len(keys)), Text: "splitting", Done: i == len(keys)-1})
	}
	return scatterPrefix(ctx, o, cmd, a, paced, prefix)
}

// withoutBounds removes the keys at which a range already starts or ends. A split there would change nothing, but count
// against an operator's limit.
func withoutBounds(keys [][]byte, ranges []*pontoonpb.RangeInfo) [][]byte {
	isBound := map[string]bool{}
	for _, r := range ranges {
		isBound[string(r.GetRange().GetStart())] = true
		isBound[string(r.GetRange().GetEnd())] = true
	}
	return slices.DeleteFunc(keys, func(key []byte) bool { return isBound[string(ids.UserKey(key))] })
}

// limitPause is long enough for an operator to regain several changes, so that few denials are recorded.
const limitPause = 10 * time.Second

// pacedChanges makes the changes of one command, and waits whenever they exceed an operator's limit.
type pacedChanges struct {
	out  io.Writer
	told bool
}

// call repeats a change until the limit admits it.
func (p *pacedChanges) call[R, T any](ctx context.Context, method func(context.Context, R, ...grpc.CallOption) (T, error), req R) (T, error) {
	for {
		resp, err := method(ctx, req)
		if !p.awaitLimit(ctx, err) {
			return resp, err
		}
	}
}

// awaitLimit reports whether a call that has ended with err should be repeated. If so, it has waited.
func (p *pacedChanges) awaitLimit(ctx context.Context, err error) bool {
	if !errors.Is(err, audit.ErrTooManyChanges) {
		return false
	}
	if !p.told {
		fmt.Fprintln(p.out, "warning: slowing down to about one change per second, the limit for an operator; the root role has none")
		p.told = true
	}
	return clock.Sleep(ctx, limitPause)
}

func newRangeScatterCommand() *cobra.Command {
	var (
		o      = cli.ChangeOptions{Needs: cli.OperatorRole}
		tenant cli.TenantFlag
	)
	cmd := &cobra.Command{
		Use:   "scatter PREFIX",
		Short: "Spread the ranges of a prefix evenly over the nodes",
		Long: `Move the ranges of a prefix until every node has its share of them. Failure domains and placement rules apply.

New ranges start on the nodes of the range that they were split from, and rebalancing evens out all ranges together,
not those of each prefix.`,
		Example: "  pontoon range split /app/a /app/b /app/c --yes\n  pontoon range scatter /app/",
		Args:    tenant.OrPrefix,
		RunE: func(cmd *cobra.Command, args []string) error {
			prefix, err := parseScatterPrefix(args)
			if err != nil {
				return err
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				if err := tenant.Resolve(ctx, a, &prefix); err != nil {
					return err
				}
				resp, err := previewScatter(ctx, a, []byte(prefix))
				if err != nil {
					return err
				}
				printLines(cmd.OutOrStdout(), resp.Lines...)
				if ok, err := o.Agreed(cmd); !ok {
					return err
				}
				paced := &pacedChanges{out: cmd.ErrOrStderr()}
				return scatterPrefix(ctx, &o, cmd, a, paced, []byte(prefix))
			})
		},
	}
	o.RegisterWithResult(cmd, true)
	tenant.Register(cmd, "use the prefix of this tenant")
	return cmd
}

func previewScatter(ctx context.Context, a *cli.Conn, prefix []byte) (*pontoonpb.RangeChangeResponse, error) {
	return a.RangeMove(ctx, &pontoonpb.RangeMoveRequest{ScatterPrefix: prefix, Preview: true})
}

// scatterPrefix starts the job, waits for it, and reports where the ranges are.
func scatterPrefix(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, paced *pacedChanges, prefix []byte) error {
	resp, err := paced.call(ctx, a.RangeMove, &pontoonpb.RangeMoveRequest{ScatterPrefix: prefix})
	if err != nil {
		return err
	}
	o.Result.Set("job", resp.Job)
	if o.NoWait {
		printLines(cmd.OutOrStdout(), resp.Lines...)
		return nil
	}
	most := uint32(0)
	err = awaitJob(ctx, o, cmd, a, resp.Job, func(j *pontoonpb.JobRecord) (cli.Stage, error) {
		if j == nil {
			return cli.Stage{Share: 1, Text: "no moves are left", Done: true}, nil
		}
		if most = max(most, j.Pending); most == 0 {
			return cli.Stage{Text: "choosing nodes"}, nil
		}
		return leftOver(j.Pending, most, "range", "to move"), nil
	})
	if err != nil {
		return err
	}
	list, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{Key: prefix, RangeEnd: []byte(clientv3.GetPrefixRangeEnd(string(prefix)))})
	if err != nil {
		return err
	}
	held := map[uint64]int{}
	for _, r := range list.Ranges {
		for _, rep := range r.GetRange().GetReplicas() {
			held[rep.Node]++
		}
	}
	counts := slices.Sorted(maps.Values(held))
	if len(counts) == 0 {
		return errors.New("failed to find the ranges of the prefix; see pontoon range list")
	}
	o.Result.Set("ranges", len(list.Ranges))
	o.Result.Set("nodes", len(counts))
	each := humanize.Count(slices.Max(counts), "replica")
	if counts[0] < slices.Max(counts) {
		each = fmt.Sprintf("%d to %s", counts[0], each)
	}
	fmt.Fprintf(cmd.OutOrStdout(), "The prefix %q has %s on %s, with %s on each node.\n", prefix,
		humanize.Count(len(list.Ranges), "range"), humanize.Count(len(counts), "node"), each)
	return nil
}
