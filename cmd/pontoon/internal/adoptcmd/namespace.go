package adoptcmd

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/adopt"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// namespaceOf returns the namespace of a user or, without one, the namespace that contains a prefix. It may be nil.
func namespaceOf(ctx context.Context, conn *cli.Conn, user, prefix string) (*pontoonpb.UserNamespace, error) {
	resp, err := pontoonpb.NewNamespacesClient(conn.GRPC).NamespaceList(ctx, &pontoonpb.NamespaceListRequest{User: user})
	if status.Code(err) == codes.Unimplemented {
		return nil, err // WithConn adds the remedy
	}
	if err != nil {
		return nil, fmt.Errorf("failed to look up the destination's user and namespace: %s", cli.Plain(err))
	}
	for _, n := range resp.GetNamespaces() {
		if user != "" || strings.HasPrefix(prefix, string(n.Prefix)) {
			return n, nil
		}
	}
	return nil, nil
}

// resolveNamespace makes the target absolute, and assigns it to its namespace, whose users would otherwise not see the leases.
func resolveNamespace(ctx context.Context, conn *cli.Conn, spec *adopt.Spec) error {
	n, err := namespaceOf(ctx, conn, spec.User, spec.As)
	if n != nil {
		if spec.Namespace = string(n.Prefix); spec.User != "" {
			spec.As = spec.Namespace + spec.As
		}
		spec.User = n.User
	}
	return err
}

// warnAboutNamespace prints why the tenant could not use the copy. That must not hold up a failover.
func warnAboutNamespace(ctx context.Context, w io.Writer, conn *cli.Conn, spec *adopt.Spec) {
	switch n, err := namespaceOf(ctx, conn, spec.User, spec.As); {
	case err != nil:
		fmt.Fprintf(w, "Warning: %v.\n", err)
	case string(n.GetPrefix()) != spec.Namespace:
		fmt.Fprintf(w, "Warning: the namespace has changed from %q to %q, so its users will not see the adopted leases. Change it back, or start over.\n",
			spec.Namespace, n.GetPrefix())
	case n != nil && !n.Permitted:
		fmt.Fprintf(w, "Warning: the roles of %s do not permit all of %q. Grant that with etcdctl role grant-permission.\n", n.User, n.Prefix)
	}
}
