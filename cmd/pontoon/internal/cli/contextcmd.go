package cli

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// ContextCommand returns pontoon context.
func ContextCommand() *cobra.Command {
	return NewNoun(&cobra.Command{
		Use:   "context",
		Short: "Name clusters, and choose the one that commands use",
		Long: `A context stores a cluster's endpoints and ID, the paths of certificates and a user, but no password. Commands use
--context, PONTOON_CONTEXT or the current context, and fail if its endpoints belong to another cluster.
If a flag or a variable names endpoints, the current context is not used at all.`,
		Example: `  pontoon context add prod --endpoints n1:2379,n2:2379 --user alice
  pontoon context use prod
  pontoon keys rm /app/ --context staging`,
	}, newContextAddCommand(), newContextListCommand(), newContextUseCommand(), newContextRemoveCommand())
}

var validContextName = regexp.MustCompile(`^\w[\w.@/:-]{0,62}$`)

func newContextAddCommand() *cobra.Command {
	o := ConnOptions{contextUsed: true}
	cmd := &cobra.Command{
		Use:     "add NAME",
		Short:   "Connect to a cluster, and store its connection flags and its ID",
		Example: "  pontoon context add prod --endpoints https://n1:2379 --cacert ca.crt",
		Args:    OneArg("the context's name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !validContextName.MatchString(args[0]) {
				return Usagef("invalid name %q: expected up to 63 letters, digits and any of _.@/:-", args[0])
			}
			if cmd.Flags().Changed("context") {
				return Usagef("--context does not apply here: pass the new context's --endpoints")
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, c *Conn) error {
				return o.addContext(ctx, cmd.OutOrStdout(), c, args[0])
			})
		},
	}
	o.Register(cmd.Flags())
	AcceptYes(cmd)
	return cmd
}

func (o *ConnOptions) addContext(ctx context.Context, out io.Writer, conn *Conn, name string) error {
	members, err := conn.Members.MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return err
	}
	c := namedContext{
		Name: name, ClusterID: fmt.Sprintf("%x", members.GetHeader().GetClusterId()), Endpoints: o.Endpoints,
		CACert: o.tls.TrustedCAFile, Cert: o.tls.CertFile, Key: o.tls.KeyFile, SkipVerify: o.tls.InsecureSkipVerify,
	}
	c.User, _, _ = strings.Cut(o.Login.User, ":")
	for _, path := range []*string{&c.CACert, &c.Cert, &c.Key} {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	err = editContexts(func(f *contextFile) error {
		if _, err := f.find(name); err == nil {
			return fmt.Errorf("context %s already exists: remove it first, or choose another name", name)
		}
		f.Contexts = append(f.Contexts, c)
		return nil
	})
	if err == nil {
		fmt.Fprintf(out, "Added context %s for cluster %s. To make it the current one, run pontoon context use %[1]s.\n", name, c.ClusterID)
	}
	return err
}

func newContextListCommand() *cobra.Command {
	var o ViewOptions
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the contexts",
		Args:  NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := o.CheckOutput(); err != nil {
				return err
			}
			file, err := readContexts()
			if err != nil {
				return err
			}
			return o.Write(cmd.OutOrStdout(), cmd.ErrOrStderr(), file)
		},
	}
	o.RegisterOutput(cmd)
	return cmd
}

// Print implements Answer.
func (f *contextFile) Print(w io.Writer, wide bool) error {
	table := term.NewTable(w, wide, []string{"CURRENT", "NAME", "CLUSTER ID", "USER", "ENDPOINTS"})
	for _, c := range f.Contexts {
		current := ""
		if c.Name == f.Current {
			current = "*"
		}
		table.Row(current, c.Name, c.ClusterID, c.User, strings.Join(c.Endpoints, ","))
	}
	return table.End()
}

func newContextUseCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "use NAME", Short: "Make a context the current one"}
	return editsContext(cmd, "The current context is %s.\n", func(f *contextFile, i int) { f.Current = f.Contexts[i].Name })
}

func newContextRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "remove NAME", Short: "Remove a context, without changing its cluster"}
	return editsContext(cmd, "Removed context %s.\n", func(f *contextFile, i int) {
		if f.Current == f.Contexts[i].Name {
			f.Current = ""
		}
		f.Contexts = slices.Delete(f.Contexts, i, i+1)
	})
}

// editsContext completes a command whose argument is an existing context.
func editsContext(cmd *cobra.Command, done string, edit func(f *contextFile, i int)) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = OneArg("the context's name"), NoFile
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := editContexts(func(f *contextFile) error {
			i, err := f.find(args[0])
			if err == nil {
				edit(f, i)
			}
			return err
		})
		if err == nil {
			fmt.Fprintf(cmd.OutOrStdout(), done, args[0])
		}
		return err
	}
	AcceptYes(cmd)
	return cmd
}
