package cli

import (
	"fmt"
	"os"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	xterm "golang.org/x/term"
)

// Login says which user of the cluster runs a command. The flags are those of etcdctl.
type Login struct {
	User      string // name or name:password
	password  string
	variables []string // the environment variables that have set them
}

// into sets user and password for a client. If only the user is given, it asks for the password.
func (l *Login) into(cfg *clientv3.Config) error {
	switch name, password, both := strings.Cut(l.User, ":"); {
	case l.User == "" && l.password != "":
		return Usagef("--password requires --user: it is the password with which this command logs in")
	case l.User == "":
	case l.password != "": // then the name may have a colon
		cfg.Username, cfg.Password = l.User, l.password
	case both:
		cfg.Username, cfg.Password = name, password
	case !term.IsTerminal(os.Stdin):
		return Usagef(
			"--user requires a password: use NAME:PASSWORD, or set ETCDCTL_PASSWORD",
		)
	default:
		fmt.Fprintf(os.Stderr, "Password for %s: ", l.User)
		typed, err := xterm.ReadPassword(int(os.Stdin.Fd()))
		fmt.Fprintln(os.Stderr)
		if err != nil {
			return fmt.Errorf("failed to read the password: %w", err)
		}
		l.password = string(typed) // some commands connect several times
		cfg.Username, cfg.Password = l.User, l.password
	}
	return nil
}

// loginNeedsQuorum is the remedy for a login that timed out.
const loginNeedsQuorum = "logins fail while the placement group has no quorum: run this command on a node, " +
	"with --endpoints unix://DATA-DIR/" + node.OwnerSocketName

// remedy says what to do if a command was refused because of its user.
func (l *Login) remedy(text string) string {
	switch {
	case text == rpctypes.ErrUserEmpty.Error():
		return "authentication required: pass --user, or a client certificate with --cert and --key"
	case text == rpctypes.ErrPermissionDenied.Error() && l.User == "":
		return "permission denied: pass --user with a user that has role root, or " + auth.OperatorRole + " for rebalancing"
	case text == rpctypes.ErrPermissionDenied.Error():
		name, _, _ := strings.Cut(l.User, ":")
		return fmt.Sprintf("permission denied: user %[1]s lacks the role for this command: role root permits all, "+
			"%[2]s only rebalancing and diagnostics without values, and %[3]s only status without keys "+
			"(pass --user with such a user; a tenant's users cannot have these roles)", name, auth.OperatorRole, auth.ViewerRole)
	case text == rpctypes.ErrAuthFailed.Error() && len(l.variables) > 0:
		return "authentication failed: invalid user name or password; any quotes, blanks or Windows line ending in " +
			strings.Join(l.variables, " and ") + " are part of the value"
	case text == rpctypes.ErrAuthFailed.Error():
		return "authentication failed: invalid user name or password"
	}
	return text
}
