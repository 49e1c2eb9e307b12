package admincmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

func newNamespaceCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "namespace",
		Short: "Add users to tenants, and remove them",
		Long: `Manage namespaces. A namespace is a tenant's prefix, which the server adds to the keys of its users and removes
from their responses, so that tenants can use the same keys. Roles, quotas, rules and backups use the full keys.
To create a tenant together with its user, role and quotas, use pontoon tenant create.`,
	}, newNamespaceListCommand(), newNamespaceSetCommand(), newNamespaceRemoveCommand())
}

func newNamespaceSetCommand() *cobra.Command {
	var (
		o            cli.ChangeOptions
		tenant       cli.TenantFlag
		sameCustomer bool
	)
	cmd := &cobra.Command{
		Use:   "set USER (PREFIX | --tenant NAME)",
		Short: "Give a user a namespace",
		Long: `Give a user a namespace. This revokes the user's tokens and ends its streams. It moves no keys, and grants
no permissions. Users may share a namespace, but one namespace cannot contain another. A deleted tenant's
prefix, a tenant without users, or a user that has had a namespace needs --same-customer.`,
		Example: "  pontoon tenant namespace set ops --tenant blue\n  pontoon tenant namespace set app /app/",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := tenant.Check(len(args) > 1); err != nil {
				return err
			}
			if tenant.Name != "" && len(args) == 1 {
				args = append(args, "")
			}
			if len(args) != 2 || args[0] == "" {
				return cli.Usagef("expected a user and a prefix or --tenant, but got %q", args)
			}
			key, err := cli.ParseKey(args[1])
			if err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				prefix := string(key)
				if err := tenant.Resolve(ctx, a, &prefix); err != nil {
					return err
				}
				r := &pontoonpb.NamespaceSetRequest{User: args[0], Prefix: []byte(prefix), SameCustomer: sameCustomer}
				return setNamespace(ctx, cmd, &o, a, r)
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	tenant.Register(cmd, "add the user to this tenant")
	cmd.Flags().BoolVar(&sameCustomer, "same-customer", false, "confirm that the user and the prefix, with any keys, belong to one customer")
	return cmd
}

func setNamespace(ctx context.Context, cmd *cobra.Command, o *cli.ChangeOptions, a *cli.Conn, r *pontoonpb.NamespaceSetRequest) error {
	api, out := pontoonpb.NewNamespacesClient(a.GRPC), cmd.OutOrStdout()
	user, prefix := r.User, r.Prefix
	preview := proto.CloneOf(r)
	preview.Preview = true
	if _, err := api.NamespaceSet(ctx, preview); err != nil {
		return err
	}
	all, err := api.NamespaceList(ctx, &pontoonpb.NamespaceListRequest{})
	if err != nil {
		return err
	}
	var old []byte
	var sharers []string
	for _, n := range all.GetNamespaces() {
		if n.GetUser() == user {
			old = n.GetPrefix()
		} else if bytes.Equal(n.GetPrefix(), prefix) {
			sharers = append(sharers, n.GetUser())
		}
	}
	o.Result.Set("user", user)
	o.Result.Set("prefix", escapedPrefix(prefix))
	if bytes.Equal(old, prefix) {
		fmt.Fprintf(out, "User %s already has the namespace %q.\n", user, prefix)
		return nil
	}
	fmt.Fprintf(out, "User %s will see only the keys under %q, without that prefix. Its tokens and streams will end.\n", user, prefix)
	if len(old) > 0 {
		fmt.Fprintf(out, "The keys and leases of its current namespace %q will not be moved.\n", old)
	}
	warnOfLeases(ctx, out, a, user, old)
	for _, other := range sharers {
		fmt.Fprintf(out, "It will share the namespace with user %s.\n", other)
	}
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	if _, err := api.NamespaceSet(ctx, r); err != nil {
		return err
	}
	fmt.Fprintf(out, "User %s has the namespace %q.\n", user, prefix)
	// The change is made, so a failure to give advice must not fail the command.
	if n, _ := namespaceOf(ctx, api, user); n != nil && !n.GetPermitted() {
		fmt.Fprintf(out, "Its roles do not cover the whole namespace. To allow that, run:\n"+
			"  etcdctl role grant-permission ROLE readwrite --prefix=true %q\n", prefix)
	}
	return nil
}

// warnOfLeases describes what happens to the leases that a user leaves behind in its current namespace, which may be empty.
func warnOfLeases(ctx context.Context, out io.Writer, a *cli.Conn, user string, current []byte) {
	fmt.Fprintln(out, "It will be unable to renew its existing leases. When they expire, their keys will be deleted.")
	count, filter := 0, &pontoonpb.LeaseFilter{User: user, ByNamespace: true, Namespace: current}
	err := eachLease(ctx, a, filter, func(*pontoonpb.OwnedLease) { count++ })
	if err != nil {
		fmt.Fprintf(out, "Failed to count its leases: %v\n", err)
		return
	}
	fmt.Fprintf(out, "Leases affected: %d, plus any that it uses but does not own.\n", count)
}

// namespaceOf returns a user's namespace, or nil.
func namespaceOf(ctx context.Context, api pontoonpb.NamespacesClient, user string) (*pontoonpb.UserNamespace, error) {
	resp, err := api.NamespaceList(ctx, &pontoonpb.NamespaceListRequest{User: user})
	for _, n := range resp.GetNamespaces() {
		if n.GetUser() == user {
			return n, nil
		}
	}
	return nil, err
}

// namespaceOfDeleted returns the namespace that a deleted user would get back if it were added again, as it does until
// the upgrade from 0.8.0 is finished.
func namespaceOfDeleted(ctx context.Context, a *cli.Conn, user string) (*pontoonpb.UserNamespace, error) {
	resp, _ := pontoonpb.NewTenantsClient(a.GRPC).TenantList(ctx, &pontoonpb.TenantListRequest{}) // fails before finish-upgrade
	for _, s := range resp.GetTenants() {
		if slices.Contains(s.Tenant.GetMembers(), user) {
			return &pontoonpb.UserNamespace{User: user, Prefix: s.Tenant.Prefix}, nil
		}
	}
	return nil, rpctypes.ErrGRPCUserNotFound
}

func newNamespaceRemoveCommand() *cobra.Command {
	var o cli.ChangeOptions
	cmd := &cobra.Command{
		Use:   "remove USER",
		Short: "Remove a user's namespace",
		Long: `Remove a user's namespace, so that it uses full keys and only its roles confine it. This revokes the user's
tokens and ends its streams. It deletes no keys. If the user is deleted later, its name stays retired.`,
		Example: "  pontoon tenant namespace remove blue",
		Args:    cli.OneArg("a user"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				api, user, out := pontoonpb.NewNamespacesClient(a.GRPC), args[0], cmd.OutOrStdout()
				n, err := namespaceOf(ctx, api, user)
				if errors.Is(err, rpctypes.ErrGRPCUserNotFound) {
					n, err = namespaceOfDeleted(ctx, a, user)
				}
				if err != nil {
					return err
				}
				if n == nil {
					return fmt.Errorf("user %q has no namespace; see pontoon tenant namespace list", user)
				}
				o.Result.Set("user", user)
				o.Result.Set("prefix", escapedPrefix(n.GetPrefix()))
				fmt.Fprintf(out, "User %s will use full keys, and reach all that its roles permit. Its tokens and streams will end.\n"+
					"The keys and leases of the namespace %q will stay.\n", user, n.GetPrefix())
				if ok, err := o.Agreed(cmd); !ok {
					return err
				}
				if _, err := api.NamespaceRemove(ctx, &pontoonpb.NamespaceRemoveRequest{User: user}); err != nil {
					return err
				}
				fmt.Fprintf(out, "Removed the namespace of user %s.\n", user)
				return nil
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	return cmd
}

func newNamespaceListCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:     "list",
		Short:   "List the users that have a namespace",
		Example: "  pontoon tenant namespace list",
	}, showNamespaces)
}

// namespaceTable is the output of tenant namespace list.
type namespaceTable struct {
	Namespaces []namespaceView `json:"namespaces"`
}

type namespaceView struct {
	User      string `json:"user"`
	Prefix    string `json:"prefix"` // with Go's escapes, as tenant namespace set reads it
	Permitted bool   `json:"permitted"`
}

func showNamespaces(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	resp, err := pontoonpb.NewNamespacesClient(a.GRPC).NamespaceList(ctx, &pontoonpb.NamespaceListRequest{})
	if err != nil {
		return nil, err
	}
	out := &namespaceTable{Namespaces: []namespaceView{}}
	for _, n := range resp.GetNamespaces() {
		out.Namespaces = append(out.Namespaces, namespaceView{n.GetUser(), escapedPrefix(n.GetPrefix()), n.GetPermitted()})
	}
	return out, nil
}

func (l *namespaceTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"USER", "NAMESPACE", "ACCESS"})
	for _, n := range l.Namespaces {
		access := "limited by roles"
		if n.Permitted {
			access = "full"
		}
		t.Row(n.User, n.Prefix, access)
	}
	return t.End()
}
