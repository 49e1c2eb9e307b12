package node

import (
	"context"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// readRootPassword reads --initial-root-password-file. Only a new cluster needs it, so the file may be deleted later.
func (c *Config) readRootPassword() (string, error) {
	const flag = "initial-root-password-file"
	if c.InitialRootPasswordFile == "" {
		return "", invalid(flag, "was removed before the cluster stored root's password").Fix("set it again")
	}
	text, err := textfile.Read(c.InitialRootPasswordFile)
	if err != nil {
		return "", invalid(flag, "%v", err).Fix("check that the file exists and is readable")
	}
	password := strings.TrimRight(string(text), "\r\n")
	if password == "" || strings.ContainsAny(password, "\r\n") || auth.CheckPassword(password) != nil {
		return "", invalid(flag, "%s has no valid password", c.InitialRootPasswordFile).Fix("expected one line of 1 to 72 bytes")
	}
	return password, nil
}

// rootHash implements authcache.RootHash. It keeps its result, because a high --bcrypt-cost can outlast an attempt to register.
func (r *registrar) rootHash(ctx context.Context) ([]byte, error) {
	c := &r.n.cfg
	if r.hashedRoot != nil {
		return r.hashedRoot, nil
	}
	password, err := c.readRootPassword()
	if err != nil {
		return nil, err
	}
	r.hashedRoot, err = auth.NewPasswords(int(c.BcryptCost)).Hash(ctx, password)
	return r.hashedRoot, err
}

// authProblems warns an operator who may take the flag for proof that auth is enabled.
func authProblems(n *Node) []*pontoonpb.Problem {
	if n.cfg.InitialRootPasswordFile == "" || !n.isReady() || n.users.Copy().Enabled() {
		return nil
	}
	const text = "auth is disabled although --initial-root-password-file is set; that flag applies only to a new cluster"
	return []*pontoonpb.Problem{problem.AuthDisabled.New(text)}
}
