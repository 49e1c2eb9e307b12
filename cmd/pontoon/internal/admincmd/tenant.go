package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newTenantCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "tenant",
		Short: "Manage tenants, their limits, users and leases",
		Long: `Manage tenants. To its clients, a tenant looks like an etcd of its own, with its own keys, leases and
history. A tenant that was made with pontoon tenant namespace set has no name: use its prefix.

Commands that take a key prefix also take --tenant. To export a tenant, use pontoon snapshot save --tenant.`,
	}, newTenantCreateCommand(), newTenantListCommand(), newTenantShowCommand(), newTenantSetCommand(), newTenantDeleteCommand(),
		newTenantForgetCommand())
}

// tenantCreation has the flags of tenant create.
type tenantCreation struct {
	request       pontoonpb.TenantCreateRequest
	prefix        string
	limits        limitFlags
	passwordStdin bool
}

func newTenantCreateCommand() *cobra.Command {
	var (
		o cli.ViewOptions
		c tenantCreation
	)
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a tenant with its user, role and quotas",
		Long: `Create a tenant, with a user and a role of the same name, and print how to connect. Its prefix must have no
keys. By default, a password is generated and shown once. To choose it, use --password-stdin; --password is
your own, for --user. Repeating the command only adds the limits that the tenant lacks, as after a restore.
To change a limit, use pontoon tenant set. Tenants require authentication (etcdctl auth enable).

The name and prefix of a deleted tenant are retired. --same-customer revives them, or a tenant whose user was
deleted, with any keys that it has. The customer's certificates then work again.`,
		Example: `  pontoon tenant create blue --bytes 8GiB
  pontoon tenant create green --certificate --leases 10000
  pontoon tenant create red --password-stdin -o json < password.txt`,
		Args: cli.OneArg("a name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := c.limits.parse(); err != nil {
				return err
			}
			if err := c.parse(args[0], cmd.InOrStdin()); err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.Show(cmd, c.run)
		},
	}
	fs := cmd.Flags()
	o.RegisterConnection(fs)
	o.RegisterOutput(cmd)
	cli.RegisterUnprompted(cmd, &c.request.Preview)
	fs.StringVar(&c.prefix, "prefix", "", "prefix under which its keys are stored (default /NAME/)")
	fs.BoolVar(&c.passwordStdin, "password-stdin", false, "read the tenant's password from standard input")
	fs.BoolVar(&c.request.Certificate, "certificate", false, "no password: clients use a certificate with the common name NAME")
	fs.BoolVar(&c.request.SameCustomer, "same-customer", false, "give a retired name or prefix back to the customer that had it")
	c.limits.register(fs)
	return cmd
}

func (c *tenantCreation) parse(name string, stdin io.Reader) (err error) {
	r := &c.request
	if r.Name = name; c.prefix != "" {
		if r.Prefix, err = cli.ParseKey(c.prefix); err != nil {
			return fmt.Errorf("--prefix: %w", err)
		}
	}
	r.Limits = tenancy.LimitsToProto(c.limits.Limits)
	if c.passwordStdin {
		r.Password, err = cli.ReadPassword(stdin)
	}
	return err
}

func (c *tenantCreation) run(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	r := &c.request
	resp, err := pontoonpb.NewTenantsClient(a.GRPC).TenantCreate(ctx, r)
	if err != nil {
		return nil, err
	}
	return &createdTenant{
		Name: r.Name, Prefix: escapedPrefix(resp.Tenant.GetPrefix()), Endpoints: resp.Endpoints,
		Limits: tenancy.LimitsFromProto(cmp.Or(resp.Limits, r.Limits)), LimitsAdded: resp.LimitsAdded,
		User: r.Name, Password: resp.Password, Certificate: r.Certificate, Existed: resp.Existed, DryRun: r.Preview, Notes: resp.Warnings,
	}, nil
}

// createdTenant is the output of tenant create.
type createdTenant struct {
	Name        string       `json:"name"`
	Prefix      string       `json:"prefix"`
	Limits      quota.Limits `json:"limits"`
	Endpoints   []string     `json:"endpoints"`
	User        string       `json:"user"`
	Password    string       `json:"password,omitempty"` // if it was generated
	Certificate bool         `json:"certificate"`
	Existed     bool         `json:"existed"`
	LimitsAdded bool         `json:"limitsAdded"` // to a tenant that existed
	DryRun      bool         `json:"dryRun"`
	cli.Remarks
}

func (t *createdTenant) Print(w io.Writer, _ bool) error {
	limits, limited := "", "limited to "+cli.LimitsText(&t.Limits)
	if t.Limits != (quota.Limits{}) {
		limits = ", " + limited
	}
	switch {
	case t.LimitsAdded && t.DryRun:
		fmt.Fprintf(w, "Tenant %s already exists at %s, and will be %s.\n%s\n", t.Name, t.Prefix, limited, cli.DryRunNotice)
		return nil
	case t.LimitsAdded:
		fmt.Fprintf(w, "Tenant %s already exists at %s, and is now %s.\n", t.Name, t.Prefix, limited)
	case t.Existed:
		fmt.Fprintf(w, "Tenant %s already exists at %s%s. Nothing was changed.\n", t.Name, t.Prefix, limits)
	case t.DryRun:
		fmt.Fprintf(w, "Tenant %s and its user and role will be created at %s%s.\n%s\n", t.Name, t.Prefix, limits, cli.DryRunNotice)
		return nil
	default:
		fmt.Fprintf(w, "Created tenant %s at %s%s.\n", t.Name, t.Prefix, limits)
	}
	switch {
	case t.Certificate:
		fmt.Fprintf(w, "Issue a client certificate with the common name %s. The nodes need https:// client URLs and --client-cert-auth.\n", t.User)
	case t.Password != "":
		fmt.Fprintf(w, "Password (shown only once): %s\n", t.Password)
	case t.Existed:
		fmt.Fprintf(w, "If its password is lost, run etcdctl user passwd %s.\n", t.User)
	}
	fmt.Fprintf(w, "Connect with:\n  etcdctl %s\n", t.connectFlags())
	return nil
}

// connectFlags returns etcdctl's flags for the tenant. A client needs only two endpoints, and watches cost less on few
// nodes, so it picks a pair by a hash of the tenant's name.
func (t *createdTenant) connectFlags() string {
	secure := secureURLs(t.Endpoints)
	urls, login := t.Endpoints, "--user "+t.User
	if t.Certificate {
		urls, login = []string{"https://HOST:PORT"}, fmt.Sprintf("--cert %[1]s.crt --key %[1]s.key", t.User)
	}
	if len(secure) > 0 {
		urls = secure
	}
	if len(secure) > 0 || t.Certificate {
		login = "--cacert ca.crt " + login
	}
	if n := len(urls); n > 2 { // the URLs of one node are adjacent
		first := int(crc32.ChecksumIEEE([]byte(t.Name)) % uint32(n))
		urls = []string{urls[first], urls[(first+n/2)%n]}
	}
	return "--endpoints " + strings.Join(urls, ",") + " " + login
}

// secureURLs returns the URLs that use TLS.
func secureURLs(urls []string) []string {
	return slices.DeleteFunc(slices.Clone(urls), func(url string) bool {
		return !strings.HasPrefix(url, "https:") && !strings.HasPrefix(url, "unixs:")
	})
}

func newTenantDeleteCommand() *cobra.Command {
	var o cli.ChangeOptions
	cmd := &cobra.Command{
		Use:   "delete TENANT",
		Short: "Delete a tenant and all its data",
		Long: `Delete a tenant with its users, keys, leases, quotas and adoption records, and the role that tenant create made.
It locks the tenant out first, also while ranges are unavailable. If the command is interrupted, run it again.
It succeeds if the tenant does not exist.

Its prefix and its users' names are retired, and its placement rules stay, until pontoon tenant forget.`,
		Example: "  pontoon tenant delete blue",
		Args:    cli.OneArg("a tenant"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				return deleteTenant(ctx, cmd, &o, a, args[0])
			})
		},
	}
	o.RegisterWithOutput(cmd)
	return cmd
}

func deleteTenant(ctx context.Context, cmd *cobra.Command, o *cli.ChangeOptions, a *cli.Conn, name string) (*deletedTenant, error) {
	api := pontoonpb.NewTenantsClient(a.GRPC)
	preview := &pontoonpb.TenantDeleteRequest{Tenant: name, Preview: true}
	left, err := api.TenantDelete(ctx, preview)
	if err != nil || left.Tenant == nil {
		return &deletedTenant{Name: name}, err
	}
	t, out := left.Tenant, cmd.OutOrStdout()
	result := &deletedTenant{
		Name: tenancy.Label(t), Prefix: escapedPrefix(t.Prefix), Existed: true,
		Users: t.Members, Keys: left.Keys, Leases: left.Leases, Settings: left.Settings, Adoptions: left.Adoptions, Notes: left.Warnings,
		History: left.History, retires: left.Retires,
	}
	fmt.Fprintf(out, "Tenant %s will be deleted, with %s under %s and %s.\n", result.Name,
		previewCount(left.Keys, "key"), result.Prefix, previewCount(left.Leases, "lease"))
	printDeleted(out, "Users", t.Members)
	quotas, rules, fences := describeSettings(left.Settings)
	printDeleted(out, "Quotas", quotas)
	printDeleted(out, "Placement rules", rules) // until the upgrade from 0.8.0 is finished
	printDeleted(out, "Write fences of moves to other clusters", fences)
	printDeleted(out, "Adoption records", left.Adoptions)
	if ok, err := o.Agreed(cmd); !ok {
		return result, err
	}
	// A large tenant takes longer than one call may, so continue for as long as there is progress.
	for preview.Previewed = t; ; {
		_, err := api.TenantDelete(ctx, &pontoonpb.TenantDeleteRequest{Tenant: name, Previewed: t})
		if result.Deleted = err == nil; status.Code(err) != codes.DeadlineExceeded {
			return result, withRetryAdvice(err)
		}
		now, previewErr := api.TenantDelete(ctx, preview)
		if previewErr != nil || min(left.Keys, left.Leases) >= 0 && now.Keys+now.Leases >= left.Keys+left.Leases {
			return nil, fmt.Errorf("failed to finish the deletion: %s; run the command again", cli.Plain(cmp.Or(previewErr, err)))
		}
		left = now
		fmt.Fprintf(cmd.ErrOrStderr(), "Remaining: %d keys, %d leases\n", left.Keys, left.Leases)
	}
}

// printDeleted adds a line to a preview, unless there are no names.
func printDeleted(w io.Writer, what string, names []string) {
	if len(names) > 0 {
		fmt.Fprintf(w, "%s to delete: %s\n", what, strings.Join(names, ", "))
	}
}

// withRetryAdvice explains a deletion that has ended without a response, as when its node is killed.
func withRetryAdvice(err error) error {
	if s := status.Convert(err); s.Code() != codes.Unavailable || strings.Contains(s.Message(), "run the command again") {
		return err
	}
	return fmt.Errorf("failed to finish the deletion: %s; the tenant may be locked out already, so run the command again, "+
		"on any node", cli.Plain(err))
}

// describeSettings names the settings of a tenant as quota list, rule list and adopt do.
func describeSettings(settings []string) (quotas, rules, fences []string) {
	for _, name := range settings {
		if prefix, ok := strings.CutPrefix(name, rule.SettingPrefix); ok {
			rules = append(rules, (&rule.Rule{Prefix: prefix}).String())
		} else if q, _, _ := quota.Parse(name, nil); q.Setting() == name {
			quotas = append(quotas, q.String())
		} else {
			fences = append(fences, strings.TrimPrefix(name, gate.FenceSetting))
		}
	}
	return quotas, rules, fences
}

// previewCount describes a count of a preview, which is -1 if it is unknown.
func previewCount(n int64, noun string) string {
	if n < 0 {
		return "an unknown number of " + noun + "s"
	}
	return humanize.GroupedCount(int(n), noun)
}

// deletedTenant is the output of tenant delete.
type deletedTenant struct {
	Name      string   `json:"name"`
	Prefix    string   `json:"prefix,omitempty"`
	Existed   bool     `json:"existed"`
	Deleted   bool     `json:"deleted"`
	Users     []string `json:"users,omitempty"`
	Keys      int64    `json:"keys"`   // -1: unknown
	Leases    int64    `json:"leases"` // -1: unknown
	Settings  []string `json:"settings,omitempty"`
	Adoptions []string `json:"adoptions,omitempty"`
	History   string   `json:"history,omitempty"` // when it is removed
	cli.Remarks

	retires bool
}

func (t *deletedTenant) Print(w io.Writer, _ bool) error {
	switch {
	case t.Deleted:
		fmt.Fprintf(w, "Deleted tenant %s.\n", t.Name)
		if t.History != "" {
			printLines(w, t.History)
		}
		if t.retires {
			fmt.Fprintln(w, "Its name, prefix and users' names are retired. To use them again, pass --same-customer to "+
				"pontoon tenant create, or run pontoon tenant forget.")
		}
	case !t.Existed:
		fmt.Fprintf(w, "Tenant %s does not exist. Nothing was changed.\n", t.Name)
	}
	return nil
}
