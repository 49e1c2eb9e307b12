package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newTenantCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "tenant",
		Short: "Create, inspect and delete tenants",
		Long: `Manage tenants. To its clients, a tenant looks like an etcd of its own, with its own keys, leases and
history. A tenant that was made with pontoon namespace set has no name: use its prefix.`,
	}, newTenantCreateCommand(), newTenantListCommand(), newTenantShowCommand(), newTenantDeleteCommand())
}

// tenantCreation has the flags of tenant create.
type tenantCreation struct {
	request       pontoonpb.TenantCreateRequest
	prefix, bytes string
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
your own, for --user. Repeating the command changes nothing.`,
		Example: `  pontoon tenant create blue --bytes 8GiB
  pontoon tenant create green --certificate --leases 10000
  pontoon tenant create red --password-stdin -o json < password.txt`,
		Args:              cli.OneArg("a name"),
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := c.parse(args[0], cmd.InOrStdin()); err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.Show(cmd, c.run)
		},
	}
	fs, limits := cmd.Flags(), &pontoonpb.TenantLimits{}
	c.request.Limits = limits
	o.RegisterConnection(fs)
	o.RegisterOutput(cmd)
	cli.RegisterUnprompted(cmd, &c.request.Preview)
	fs.StringVar(&c.prefix, "prefix", "", "prefix under which its keys are stored (default /NAME/)")
	fs.BoolVar(&c.passwordStdin, "password-stdin", false, "read the tenant's password from standard input")
	fs.BoolVar(&c.request.Certificate, "certificate", false, "no password: clients use a certificate with the common name NAME")
	fs.StringVar(&c.bytes, "bytes", "", "maximum size of keys and values, with uncompacted history, such as 10GiB")
	fs.Int64Var(&limits.Keys, "keys", 0, "maximum number of keys")
	fs.Int64Var(&limits.Writes, "writes", 0, "maximum puts and deletes per second")
	fs.Int64Var(&limits.Reads, "reads", 0, "maximum gets and lists per second")
	fs.Int64Var(&limits.Watchers, "watchers", 0, "maximum concurrent watchers")
	fs.Int64Var(&limits.Connections, "connections", 0, "maximum connections, to all nodes together")
	fs.Int64Var(&limits.Leases, "leases", 0, "maximum number of leases")
	return cmd
}

func (c *tenantCreation) parse(name string, stdin io.Reader) (err error) {
	r := &c.request
	if r.Name = name; c.prefix != "" {
		if r.Prefix, err = cli.ParseKey(c.prefix); err != nil {
			return fmt.Errorf("--prefix: %w", err)
		}
	}
	if c.bytes != "" && c.bytes != "0" {
		size, err := cli.ParseSize(c.bytes)
		if err != nil {
			return fmt.Errorf("--bytes: %w", err)
		}
		r.Limits.Bytes = int64(size)
	}
	if c.passwordStdin {
		r.Password, err = cli.ReadPassword(stdin, os.Stderr)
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
		Name: r.Name, Prefix: escapedPrefix(resp.Tenant.GetPrefix()), Limits: limitsOfTenant(r.Limits), Endpoints: resp.Endpoints,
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
	DryRun      bool         `json:"dryRun"`
	Notes       []string     `json:"warnings,omitempty"`
}

func (t *createdTenant) Warnings() []string { return t.Notes }

func (t *createdTenant) Print(w io.Writer, _ bool) error {
	limits := ""
	if t.Limits != (quota.Limits{}) {
		limits = ", limited to " + cli.LimitsText(&t.Limits)
	}
	switch {
	case t.Existed:
		fmt.Fprintf(w, "Tenant %s already exists at %s. Nothing was changed.\n", t.Name, t.Prefix)
	case t.DryRun:
		fmt.Fprintf(w, "Tenant %s and its user and role will be created at %s%s.\n%s\n", t.Name, t.Prefix, limits, cli.DryRunNotice)
		return nil
	default:
		fmt.Fprintf(w, "Created tenant %s at %s%s.\n", t.Name, t.Prefix, limits)
	}
	login := "--user " + t.User
	switch {
	case t.Certificate:
		fmt.Fprintf(w, "Issue a client certificate with the common name %s. The nodes need https:// client URLs and --client-cert-auth.\n", t.User)
		login = fmt.Sprintf("--cacert ca.crt --cert %[1]s.crt --key %[1]s.key", t.User)
	case t.Password != "":
		fmt.Fprintf(w, "Password (shown only once): %s\n", t.Password)
	case t.Existed:
		fmt.Fprintf(w, "If its password is lost, run etcdctl user passwd %s.\n", t.User)
	}
	fmt.Fprintf(w, "Connect with:\n  etcdctl --endpoints %s %s\n", strings.Join(t.Endpoints, ","), login)
	return nil
}

func newTenantDeleteCommand() *cobra.Command {
	var (
		o    cli.ChangeOptions
		view cli.ViewOptions
	)
	cmd := &cobra.Command{
		Use:   "delete TENANT",
		Short: "Delete a tenant and all its data",
		Long: `Delete a tenant with its users, keys, leases, quotas, placement rules and adoption records, and the role that
tenant create made. It locks the tenant out first, also while ranges are unavailable. If the command is
interrupted, run it again. It succeeds if the tenant does not exist.`,
		Example:           "  pontoon tenant delete blue",
		Args:              cli.OneArg("a tenant"),
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := view.CheckOutput(); err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			if !view.IsTable() {
				cmd.SetOut(cmd.ErrOrStderr()) // for the preview and the prompt
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				result, err := deleteTenant(ctx, cmd, &o, pontoonpb.NewTenantsClient(a.GRPC), args[0])
				if err != nil {
					return err
				}
				return view.Write(out, cmd.ErrOrStderr(), result)
			})
		},
	}
	o.RegisterWithOutput(cmd, &view)
	return cmd
}

func deleteTenant(
	ctx context.Context, cmd *cobra.Command, o *cli.ChangeOptions, api pontoonpb.TenantsClient, name string,
) (*deletedTenant, error) {
	preview := &pontoonpb.TenantDeleteRequest{Tenant: name, Preview: true}
	left, err := api.TenantDelete(ctx, preview)
	if err != nil || left.Tenant == nil {
		return &deletedTenant{Name: name}, err
	}
	t, out := left.Tenant, cmd.OutOrStdout()
	result := &deletedTenant{
		Name: tenancy.Label(t), Prefix: escapedPrefix(t.Prefix), Existed: true,
		Users: t.Members, Keys: left.Keys, Leases: left.Leases, Settings: left.Settings, Adoptions: left.Adoptions, Notes: left.Warnings,
	}
	fmt.Fprintf(out, "Tenant %s will be deleted, with %s under %s and %s.\n", result.Name,
		previewCount(left.Keys, "key"), result.Prefix, previewCount(left.Leases, "lease"))
	also := func(what string, names []string) {
		if len(names) > 0 {
			fmt.Fprintf(out, "%s to delete: %s\n", what, strings.Join(names, ", "))
		}
	}
	also("Users", t.Members)
	also("Settings", left.Settings)
	also("Adoption records", left.Adoptions)
	if ok, err := o.Agreed(cmd); !ok {
		return result, err
	}
	// A large tenant takes longer than one call may, so continue for as long as there is progress.
	for preview.Previewed = t; ; {
		_, err := api.TenantDelete(ctx, &pontoonpb.TenantDeleteRequest{Tenant: name, Previewed: t})
		if result.Deleted = err == nil; status.Code(err) != codes.DeadlineExceeded {
			return result, err
		}
		now, previewErr := api.TenantDelete(ctx, preview)
		if previewErr != nil || min(left.Keys, left.Leases) >= 0 && now.Keys+now.Leases >= left.Keys+left.Leases {
			return nil, fmt.Errorf("failed to finish the deletion: %s; run the command again", cli.Plain(cmp.Or(previewErr, err)))
		}
		left = now
		fmt.Fprintf(cmd.ErrOrStderr(), "Remaining: %d keys, %d leases\n", left.Keys, left.Leases)
	}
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
	Notes     []string `json:"warnings,omitempty"`
}

func (t *deletedTenant) Warnings() []string { return t.Notes }

func (t *deletedTenant) Print(w io.Writer, _ bool) error {
	switch {
	case t.Deleted:
		fmt.Fprintf(w, "Deleted tenant %s.\n", t.Name)
	case !t.Existed:
		fmt.Fprintf(w, "Tenant %s does not exist. Nothing was changed.\n", t.Name)
	}
	return nil
}
