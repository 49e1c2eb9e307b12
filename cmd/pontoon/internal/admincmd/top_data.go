package admincmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// topData is what `pontoon top` shows: the overview, and a table of what is busiest.
type topData struct {
	overview *pontoonpb.OverviewResponse // nil: the cluster has not answered yet
	table    []string
	width    int    // of the screen; 0: unlimited
	note     string // what is missing, and why

	name    string   // of the view
	records []any    // the rows for programs; only the views without a command of their own have them
	missing []string // nodes that did not answer, and the like
	failed  error    // why there are no rows
}

// MarshalJSON implements json.Marshaler.
func (d *topData) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]any{d.name: append([]any{}, d.records...), "errors": append([]string{}, d.missing...)})
}

// topView is one of the tables.
type topView struct {
	name string
	text int // number of columns with text; those after them have numbers
	// rows returns the lines of the table. The first one has the headings.
	rows func(ctx context.Context, a *cli.Conn, d *topData, filter string) ([][]string, error)
}

// topRows is how many lines a table has at most.
const topRows = 100

var topViews = []topView{
	{
		"ranges", 3, topRanges,
	}, {"prefixes", 1, topPrefixes}, {"nodes", 2, topNodes}, {"clients", 1, topClients},
	{"watchers", 2, topWatchers}, {"users", 2, topUsers},
}

func topNames() []string {
	names := make([]string, len(topViews))
	for i, v := range topViews {
		names[i] = v.name
	}
	return names
}

// getTop asks the cluster for what a screen shows.
func getTop(ctx context.Context, a *cli.Conn, s *topScreen) (*topData, error) {
	o, err := a.Overview(ctx, &pontoonpb.OverviewRequest{})
	if err != nil {
		return nil, err
	}
	learnOverview(a, o)
	v := topViews[s.view]
	d := &topData{overview: o, width: s.width, name: v.name, missing: slices.Clone(o.Errors)}
	rows, err := v.rows(ctx, a, d, s.filter)
	if s.limit > 0 && uint(max(len(rows)-1, 0)) > s.limit {
		rows = rows[:s.limit+1]
		d.records = d.records[:min(uint(len(d.records)), s.limit)]
	}
	d.note = strings.Join(d.missing, "; ")
	switch {
	case err != nil:
		d.failed = err
		d.note = v.name + " could not be listed: " + cli.Plain(err)
	case len(rows) == 1 && v.name == "prefixes":
		d.note = noHeat
	case len(rows) == 1 && v.name == "users":
		d.note = cmp.Or(d.note, "none; without authentication, tenants appear under prefixes")
	case len(rows) == 1:
		d.note = "none"
	}
	d.table = columns(rows, v.text)
	return d, nil
}

// topOrError is like getTop, but returns an error as a note, so that the display keeps running while the cluster is
// unreachable.
func topOrError(ctx context.Context, a *cli.Conn, s *topScreen) *topData {
	d, err := getTop(ctx, a, s)
	if err != nil {
		return &topData{note: "request failed: " + cli.Plain(err)}
	}
	return d
}

// columns aligns the cells of a table: the first few columns on the left, and the others, which have numbers,
// on the right.
func columns(rows [][]string, text int) []string {
	var widths []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], len([]rune(cell)))
		}
	}
	out := make([]string, len(rows))
	for n, row := range rows {
		var b strings.Builder
		for i, cell := range row {
			space := strings.Repeat(" ", widths[i]-len([]rune(cell)))
			if i > 0 {
				b.WriteString("  ")
			}
			if i < text {
				b.WriteString(cell + space)
			} else {
				b.WriteString(space + cell)
			}
		}
		out[n] = strings.TrimRight(b.String(), " ")
	}
	return out
}

// head returns the first lines of the screen: what is wrong, and how full and fast the cluster is.
func (d *topData) head(at time.Time, width, height int) []string {
	o := d.overview
	if o == nil {
		return []string{"pontoon top  " + at.Format(time.TimeOnly), ""}
	}
	nodes := 0
	for _, n := range o.Nodes {
		if n.GetStanding().GetNode().GetState() != pontoonpb.NodeState_NODE_GONE {
			nodes++
		}
	}
	lines := []string{fmt.Sprintf("%s  %s, %d live · %s · tolerates %s", at.Format(time.TimeOnly),
		humanize.Count(nodes, "node"), o.Live, humanize.Count(o.Ranges, "range"), o.Survives)}
	lines = append(append(lines, term.Wrap(o.Speed, width)...), term.Wrap("disks: "+o.Fills, width)...)
	for _, w := range o.Warnings {
		lines = append(lines, term.Wrap("warning: "+w.Text, width)...)
	}
	if len(o.Problems) == 0 {
		return append(lines, o.Verdict, "")
	}
	const most = 3 // the key p shows the other problems
	lines = append(lines, fmt.Sprintf("%s (p)", strings.ToUpper(o.Verdict)))
	for i, p := range o.Problems {
		if height > 0 && i == most {
			break
		}
		lines = append(lines, "  "+p.Text)
	}
	if o.Rebalancing != nil {
		lines = append(lines, "  PROGRESS "+o.Rebalancing.Text)
	}
	for i, c := range o.Next {
		if height == 0 || i == 0 {
			lines = append(lines, "  NEXT "+overview.ComingText(c))
		}
	}
	return append(lines, "")
}

// problems returns the problems with what to do about them, and what the cluster will do by itself.
func (d *topData) problems(width int) (lines []string) {
	add := func(indent, text string) {
		for i, line := range term.Wrap(text, width-4) {
			if i > 0 {
				indent = "    "
			}
			lines = append(lines, indent+line)
		}
	}
	o := d.overview
	lines = append(lines, "PROBLEMS   (press p to go back)")
	for _, p := range o.GetProblems() {
		add("  ", p.Text)
		if p.Remedy != "" {
			add("    ", p.Remedy)
		}
	}
	lines = append(lines, "NEXT")
	for _, c := range o.GetNext() {
		add("  ", overview.ComingText(c))
	}
	lines = append(lines, "IN PROGRESS")
	for _, s := range o.GetUnderWay() {
		v := newStepView(&cli.Conn{}, s)
		add("  ", v.progressText())
	}
	return lines
}

func topRanges(ctx context.Context, a *cli.Conn, d *topData, filter string) ([][]string, error) {
	resp, err := a.Ranges(ctx, &pontoonpb.RangesRequest{Search: filter, Order: pontoonpb.RangesRequest_LOAD,
		Limit: topRows})
	if err != nil {
		return nil, err
	}
	rows := [][]string{{"RANGE", "FROM", "TO", "WRITES/S", "READS/S", "SIZE", "LEADER"}}
	for _, r := range resp.Ranges {
		writes, reads := humanize.Rate(r.Writes), humanize.Rate(r.Reads)
		if r.Leader == 0 { // these are the rates of the last report, before the range lost its leader
			writes, reads = "-", "-"
		}
		from, to := keynames.Bounds(r.GetRange().GetStart(), r.GetRange().GetEnd())
		if d.width > 0 {
			const otherColumns = 48
			most := max((d.width-otherColumns)/2, 10)
			from, to = term.Shortened(from, most), term.Shortened(to, most)
		}
		rows = append(rows, []string{fmt.Sprint(r.GetRange().GetId()), from, to, writes, reads, humanize.Bytes(r.Bytes), a.NodeName(r.Leader)})
	}
	return rows, nil
}

// topPrefixRows is about as many prefixes as fit on a screen. The load of others counts for the longest of these.
const topPrefixRows = 20

// heatFor is the time over which the load of prefixes is measured. Nodes count it by the minute.
const heatFor = 5 * time.Minute

// topPrefixes returns the busiest prefixes of the last minutes. Each kind of heat has its own prefixes, which are joined
// by name.
func topPrefixes(ctx context.Context, a *cli.Conn, _ *topData, filter string) ([][]string, error) {
	kinds := []pontoonpb.HeatKind{
		pontoonpb.HeatKind_HEAT_WRITES, pontoonpb.HeatKind_HEAT_READS, pontoonpb.HeatKind_HEAT_BYTES,
		pontoonpb.HeatKind_HEAT_EVENTS,
	}
	type row struct {
		what string
		heat [4]float64
	}
	limit := topPrefixRows
	if filter != "" { // it may name any prefix
		limit = heat.PrefixRows
	}
	found := map[string]*row{}
	for i, kind := range kinds {
		resp, err := a.Heat(ctx, &pontoonpb.HeatRequest{
			Kind: kind, FromUnix: time.Now().Add(-heatFor).Unix(), Rows: heat.PrefixRows,
		})
		if err != nil {
			return nil, err
		}
		for _, p := range busiest(resp, "", "", 0, limit).Prefixes {
			what := strconv.Quote(p.Prefix)
			if !matches(filter, what) {
				continue
			}
			if found[what] == nil {
				found[what] = &row{what: what}
			}
			found[what].heat[i] += p.PerSecond
		}
	}
	all := slices.SortedFunc(maps.Values(found), func(x, y *row) int {
		return cmp.Or(cmp.Compare(y.heat[0]+y.heat[1], x.heat[0]+x.heat[1]), cmp.Compare(x.what, y.what))
	})
	rows := [][]string{{"PREFIX", "WRITES/S", "READS/S", "WRITTEN/S", "EVENTS/S"}}
	for _, r := range all {
		rows = append(rows, []string{
			term.Cut(r.what, 40), humanize.Rate(r.heat[0]), humanize.Rate(r.heat[1]), humanize.Bytes(uint64(r.heat[2])),
			humanize.Rate(r.heat[3]),
		})
	}
	return rows, nil
}

func topNodes(_ context.Context, a *cli.Conn, d *topData, filter string) ([][]string, error) {
	nodes := slices.Clone(d.overview.Nodes)
	load := func(n *pontoonpb.NodeOverview) float64 {
		return n.GetStanding().GetWrites() + n.GetStanding().GetReads()
	}
	slices.SortStableFunc(nodes, func(x, y *pontoonpb.NodeOverview) int {
		return cmp.Compare(load(y), load(x))
	})
	rows := [][]string{{"NODE", "STATE", "LEADERS", "REPLICAS", "DISK", "WRITES/S", "READS/S", "VERSION", "CPU", "LATENCY"}}
	for _, n := range nodes {
		v := newNodeView(a, n.GetStanding())
		if n.GetStanding().GetNode().GetState() == pontoonpb.NodeState_NODE_GONE || !matches(filter, v.Name) {
			continue
		}
		d.records = append(d.records, v)
		disk, _, _ := strings.Cut(v.diskText(), " of")
		rows = append(rows, []string{
			v.Name, v.withSlowness(n.State), v.told(fmt.Sprint(v.Leaders)), fmt.Sprint(v.Replicas), disk,
			v.rate(v.Writes), v.rate(v.Reads), cli.OrNone(n.Version), v.cpuText(), v.latencyText(),
		})
	}
	return rows, nil
}

// topClients adds up the watchers and the unsent response bytes of each client.
func topClients(ctx context.Context, a *cli.Conn, d *topData, filter string) ([][]string, error) {
	type client struct {
		name             string
		watchers         int
		events           float64
		late, stalled    time.Duration
		unsent, inMemory int64
	}
	found := map[string]*client{}
	of := func(name string) *client {
		if found[name] == nil {
			found[name] = &client{name: name}
		}
		return found[name]
	}
	memory, err := a.Memory(ctx, &pontoonpb.MemoryRequest{})
	if err != nil {
		return nil, err
	}
	for _, n := range memory.Nodes {
		for _, m := range n.Clients {
			c := of(m.Address)
			c.unsent += m.Unsent
			c.stalled = max(c.stalled, time.Duration(m.StalledMs)*time.Millisecond)
		}
		for _, m := range n.Lists {
			of(m.Client).inMemory += m.Granted
		}
	}
	watchers, err := a.Watchers(ctx, &pontoonpb.ActivityRequest{Limit: 1000})
	if err != nil {
		return nil, err
	}
	for _, w := range watchers.GetWatchers() {
		c := of(w.Client)
		c.watchers++
		c.events += w.Events
		c.late = max(c.late, time.Duration(w.LateMs)*time.Millisecond)
	}
	all := slices.SortedFunc(maps.Values(found), func(x, y *client) int {
		return cmp.Or(cmp.Compare(y.unsent+y.inMemory, x.unsent+x.inMemory),
			cmp.Compare(y.events, x.events), cmp.Compare(x.name, y.name))
	})
	rows := [][]string{{"CLIENT", "WATCHERS", "EVENTS/S", "LAG", "LISTS", "UNREAD", "FOR"}}
	for _, c := range all {
		if matches(filter, c.name) {
			d.records = append(d.records, map[string]any{
				"client": c.name, "watchers": c.watchers, "eventsPerSecond": c.events, "lagSeconds": c.late.Seconds(),
				"listBytes": c.inMemory, "unreadBytes": c.unsent, "unreadSeconds": c.stalled.Seconds(),
			})
			rows = append(rows, []string{
				c.name, fmt.Sprint(c.watchers), humanize.Rate(c.events), humanize.Duration(c.late),
				humanize.Bytes(uint64(c.inMemory)),
				humanize.Bytes(uint64(c.unsent)), humanize.Duration(c.stalled),
			})
		}
	}
	return rows, nil
}

func topWatchers(ctx context.Context, a *cli.Conn, _ *topData, filter string) ([][]string, error) {
	resp, err := a.Watchers(ctx, &pontoonpb.ActivityRequest{Limit: topRows})
	if err != nil {
		return nil, err
	}
	rows := [][]string{{"CLIENT", "KEYS", "EVENTS/S", "LAG", "NODE"}}
	for _, w := range resp.Watchers {
		if matches(filter, w.Client, w.What, w.User) ||
			filter != "" && bytes.Contains(w.Key, []byte(filter)) {
			rows = append(rows, []string{
				w.Client, term.Cut(w.What, 34), humanize.Rate(w.Events),
				humanize.Duration(time.Duration(w.LateMs) * time.Millisecond), a.NodeName(w.Node),
			})
		}
	}
	return rows, nil
}

func topUsers(ctx context.Context, a *cli.Conn, d *topData, filter string) ([][]string, error) {
	resp, err := pontoonpb.NewUsageClient(a.GRPC).UserUsage(ctx, &pontoonpb.ActivityRequest{Limit: 1000})
	if err != nil {
		return nil, err
	}
	d.missing = append(d.missing, resp.Errors...)
	rows := [][]string{{"USER", "LARGEST SHARE", "READS/S", "WRITES/S", "BYTES/S", "REJECTED/S", "CONNS", "WATCHERS", "EVENTS/S"}}
	for _, u := range resp.Users {
		if matches(filter, u.User) {
			d.records = append(d.records, map[string]any{
				"user": u.User, "share": u.Share, "resource": u.Resource, "readsPerSecond": u.Reads, "writesPerSecond": u.Writes,
				"bytesPerSecond": u.Bytes, "rejectedPerSecond": u.Rejected, "eventsPerSecond": u.Events,
				"connections": u.Connections, "watchers": u.Watchers,
			})
			rows = append(rows, []string{
				term.Cut(u.User, 34), fmt.Sprintf("%.0f%% %s", 100*u.Share, u.Resource), humanize.Rate(u.Reads), humanize.Rate(u.Writes),
				humanize.Bytes(uint64(u.Bytes)), humanize.Rate(u.Rejected), fmt.Sprint(u.Connections), fmt.Sprint(u.Watchers),
				humanize.Rate(u.Events),
			})
		}
	}
	return rows, nil
}

// matches reports whether one of the texts has the filter in it, in upper or lower case.
func matches(filter string, texts ...string) bool {
	return slices.ContainsFunc(texts, func(text string) bool {
		return strings.Contains(strings.ToLower(text), strings.ToLower(filter))
	})
}
