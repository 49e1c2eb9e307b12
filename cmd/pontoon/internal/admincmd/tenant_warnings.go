package admincmd

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// warnOfDeletedRules prints the commands that set the placement rules among a tenant's settings again. A tenant is
// restored by deleting and creating it, and would otherwise silently return without them.
func warnOfDeletedRules(ctx context.Context, w io.Writer, a *cli.Conn, settings []string) {
	if !slices.ContainsFunc(settings, rule.IsSetting) {
		return
	}
	const warning = "warning: if you create the tenant again, it will not have its placement rules."
	ctx, cancel := context.WithTimeout(ctx, cli.WarningTimeout)
	defer cancel()
	stored, err := a.SettingValues(ctx, cli.ToChange)
	if err != nil {
		fmt.Fprintf(w, "%s Set them with pontoon rule set. Failed to read them: %s\n", warning, cli.Plain(err))
		return
	}
	fmt.Fprintln(w, warning, "To set them again, run:")
	for _, r := range rule.FromSettings(stored).All() {
		if slices.Contains(settings, r.Setting()) {
			cli.PrintRemedy(w, "rule set", cli.LiteralKeyArg(r.Prefix), ruleFlags(r)...)
		}
	}
}

// ruleFlags returns the flags of rule set that describe a rule.
func ruleFlags(r *rule.Rule) (flags []string) {
	if r.Replicas > 0 {
		flags = append(flags, "--replicas", strconv.Itoa(r.Replicas))
	}
	addLabels := func(flag string, labels []string) {
		for _, label := range labels {
			if strings.ContainsAny(label, `,"`) { // these flags are read as CSV
				label = `"` + strings.ReplaceAll(label, `"`, `""`) + `"`
			}
			flags = append(flags, flag, label)
		}
	}
	addLabels("--require", r.Require)
	addLabels("--forbid", r.Forbid)
	addLabels("--leaders", r.Leaders)
	if r.Fallback {
		flags = append(flags, "--fallback")
	}
	return flags
}

// warnOfFormerMembers names the deleted users that would share a prefix with user if their names were added again.
func warnOfFormerMembers(ctx context.Context, w io.Writer, a *cli.Conn, user string, prefix []byte) {
	ctx, cancel := context.WithTimeout(ctx, cli.WarningTimeout)
	defer cancel()
	tenants, _ := lookup.Statuses(ctx, a.GRPC) // without them, there is no warning
	i := slices.IndexFunc(tenants, func(s *pontoonpb.TenantStatus) bool { return bytes.Equal(s.Tenant.GetPrefix(), prefix) })
	if i < 0 {
		return
	}
	former := formerMembers(tenants[i], user)
	if len(former) == 0 {
		return
	}
	fmt.Fprintf(w, "warning: tenant %s still has deleted users as members: %s. A new user with such a name can get "+
		"its namespace. To prevent that, run:\n", tenancy.Label(tenants[i].Tenant), strings.Join(former, ", "))
	for _, name := range former {
		cli.PrintRemedy(w, "tenant namespace remove", name)
	}
}

// formerMembers returns the deleted users that remain members of a tenant once user has joined it.
func formerMembers(s *pontoonpb.TenantStatus, user string) (former []string) {
	abandoned := s.Tenant.Name == "" && len(s.Users) == 0
	if abandoned && !slices.Contains(s.Tenant.Members, user) {
		return nil // a new user takes over such a tenant, without its members
	}
	for _, name := range s.Tenant.Members {
		if name != user && !slices.Contains(s.Users, name) {
			former = append(former, name)
		}
	}
	return former
}
