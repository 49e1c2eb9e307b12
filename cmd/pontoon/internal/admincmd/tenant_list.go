package admincmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newTenantListCommand() *cobra.Command {
	var retired bool
	cmd := cli.NewView(&cobra.Command{
		Use:   "list",
		Short: "List tenants and their usage",
		Long: `List tenants, with their usage and their limits. FLOOR is the oldest revision that a tenant can read or watch
from: earlier ones have been compacted, or precede the tenant.

--retired lists the prefixes that deleted tenants and users had. The names of users are stored as hashes, so they are
only counted; pontoon tenant show NAME tells whether one is retired.`,
		Example: "  pontoon tenant list --watch",
	}, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		if retired {
			return listRetired(ctx, a)
		}
		return listTenants(ctx, a, "")
	})
	cmd.Flags().BoolVar(&retired, "retired", false, "list retired names and prefixes instead")
	return cmd
}

func newTenantShowCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:   "show TENANT",
		Short: "Show a tenant's users, history, usage, adoptions and endpoints",
		Long: `Show a tenant's users, history, usage and adoptions. If placement rules keep its keys on some nodes, it prints their
endpoints, and otherwise the commands that set such a rule. Any other endpoint works too, but forwards the requests.`,
		Example: "  pontoon tenant show blue",
		Args:    cli.OneArg("a tenant"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[0] == "" {
				return cli.Usagef("expected a tenant; see pontoon tenant list")
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) { return showTenant(ctx, a, args[0]) })
		},
	}
	o.Register(cmd)
	return cmd
}

// tenantTable is the output of tenant list.
type tenantTable struct {
	Tenants []tenantView `json:"tenants"`
	cli.Remarks
}

type tenantView struct {
	Name      string            `json:"name"`
	Prefix    string            `json:"prefix"`
	State     string            `json:"state"`
	Users     []string          `json:"users"`
	Start     int64             `json:"start"`
	Floor     int64             `json:"floor"`
	Limits    quota.Limits      `json:"limits"`
	Used      quota.Limits      `json:"used"`                // -1: unknown
	Adoptions map[string]string `json:"adoptions,omitempty"` // their phases, by name
	// UnavailableRanges have keys of the tenant, and no quorum or no leader.
	UnavailableRanges []uint64 `json:"unavailableRanges,omitempty"`

	record    *pontoonpb.AuthTenant
	adoptions []string
}

func listTenants(ctx context.Context, a *cli.Conn, only string) (*tenantTable, error) {
	resp, err := pontoonpb.NewTenantsClient(a.GRPC).TenantList(ctx, &pontoonpb.TenantListRequest{Tenant: only, Usage: true})
	if err != nil {
		return nil, err
	}
	out := &tenantTable{Tenants: []tenantView{}, Notes: append(resp.Errors, resp.Warnings...)}
	for _, s := range resp.Tenants {
		v := tenantView{
			Name: s.Label, Prefix: escapedPrefix(s.Tenant.GetPrefix()), State: tenantState(s), Users: append([]string{}, s.Users...),
			Start: s.Tenant.GetStart(), Floor: s.Floor, Limits: tenancy.LimitsFromProto(s.Limits), Adoptions: map[string]string{},
			UnavailableRanges: s.UnavailableRanges, record: s.Tenant,
			Used: quota.Limits{
				Bytes: -1, Keys: -1, Leases: s.Leases, Writes: int64(s.Load.GetWrites() + 0.5), Reads: int64(s.Load.GetReads() + 0.5),
				Watchers: s.Load.GetWatchers(), Connections: s.Load.GetConnections(),
			},
		}
		if s.Measured {
			v.Used.Bytes, v.Used.Keys = s.Bytes, s.Keys
		}
		for _, a := range s.Adoptions {
			v.Adoptions[a.Name], v.adoptions = a.Phase, append(v.adoptions, a.Name+" ("+a.Phase+")")
		}
		out.Tenants = append(out.Tenants, v)
	}
	return out, nil
}

func tenantState(s *pontoonpb.TenantStatus) string {
	switch {
	case s.Tenant.GetDeleting():
		return "deleting"
	case len(s.UnavailableRanges) > 0:
		return "unavailable"
	case len(s.Users) == 0:
		return "no users"
	case s.Limits == nil || s.RangesUnknown:
		return "unknown"
	case s.Full == 0 && s.Limits.Leases > 0 && s.Leases >= s.Limits.Leases:
		return "full: no new leases"
	}
	return quotaStates[quota.Level(s.Full)]
}

// escapedPrefix returns a prefix with Go's escapes, as cli.ParseKey reads it.
func escapedPrefix(prefix []byte) string {
	quoted := strconv.Quote(string(prefix))
	return quoted[1 : len(quoted)-1]
}

func usedCount(used, limit int64) string {
	return usedOfLimit(used, limit, func(n int64) string { return fmt.Sprint(n) })
}

func usedBytes(used, limit int64) string {
	return usedOfLimit(used, limit, func(n int64) string { return humanize.Bytes(uint64(n)) })
}

func usedOfLimit(used, limit int64, format func(int64) string) string {
	text := "-"
	if used >= 0 {
		text = format(used)
	}
	if limit > 0 {
		text += " of " + format(limit)
	}
	return text
}

func (l *tenantTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"TENANT", "PREFIX", "BYTES", "KEYS", "LEASES", "WRITES/S", "FLOOR", "STATE"})
	for _, v := range l.Tenants {
		t.Row(v.Name, v.Prefix, usedBytes(v.Used.Bytes, v.Limits.Bytes), usedCount(v.Used.Keys, v.Limits.Keys),
			usedCount(v.Used.Leases, v.Limits.Leases), usedCount(v.Used.Writes, v.Limits.Writes), v.Floor, v.State)
	}
	return t.End()
}

// tenantDetails is the output of tenant show.
type tenantDetails struct {
	tenantView
	Placement *tenantPlacement `json:"placement"`
	cli.Remarks
}

func showTenant(ctx context.Context, a *cli.Conn, name string) (*tenantDetails, error) {
	list, err := listTenants(ctx, a, name)
	if err != nil {
		return nil, err
	}
	d := &tenantDetails{tenantView: list.Tenants[0], Notes: list.Notes}
	d.Placement, err = getTenantPlacement(ctx, a, d.record)
	if err != nil {
		d.Placement = newTenantPlacement(placedUnknown)
		d.Notes = append(d.Notes, "failed to find the nodes with its keys: "+cli.Plain(err))
	}
	return d, nil
}

func (d *tenantDetails) Print(w io.Writer, _ bool) error {
	used, limits, state := &d.Used, &d.Limits, d.State
	if n := len(d.UnavailableRanges); n > 0 {
		state += fmt.Sprintf(" (%s %s: see pontoon cluster status)",
			english.PluralWord(n, "range", ""), strings.Trim(fmt.Sprint(d.UnavailableRanges), "[]"))
	}
	for _, line := range [][2]string{
		{"Tenant", d.Name}, {"Prefix", d.Prefix}, {"State", state}, {"Users", strings.Join(d.Users, ", ")},
		{"History", fmt.Sprintf("started at revision %d, readable from %d", d.Start, d.Floor)},
		{"Bytes", usedBytes(used.Bytes, limits.Bytes)}, {"Keys", usedCount(used.Keys, limits.Keys)},
		{"Leases", usedCount(used.Leases, limits.Leases)},
		{"Writes/s", usedCount(used.Writes, limits.Writes)}, {"Reads/s", usedCount(used.Reads, limits.Reads)},
		{"Watchers", usedCount(used.Watchers, limits.Watchers)}, {"Connections", usedCount(used.Connections, limits.Connections)},
		{"Adoptions", strings.Join(d.adoptions, ", ")},
		{"Placement", d.Placement.State},
		{"Nodes", d.Placement.nodesText()},
		{"Endpoints", term.Printable(strings.Join(d.Placement.Endpoints, ","))},
	} {
		fmt.Fprintf(w, "%-13s %s\n", line[0]+":", cli.OrNone(line[1]))
	}
	if len(d.Placement.Advice) > 0 {
		fmt.Fprintln(w)
	}
	printLines(w, d.Placement.Advice...)
	for _, command := range d.Placement.Commands {
		fmt.Fprintln(term.Unbroken(w), "  "+command) // a line break would split the pasted command
	}
	return nil
}
