package node

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/authcache"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/tokenclock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

func newUsers(n *Node) *authcache.Cache {
	warning := ""
	if n.cfg.openPeerPort() {
		warning = "auth is enabled, but the peer port requires no authentication: " + openPeerPortRemedy
	}
	return authcache.New(n.client, n.log, warning)
}

// tokens returns what gives clients tokens for their passwords.
func (c *Config) tokens() (*auth.Tokens, error) {
	life := time.Duration(c.AuthTokenTTL) * time.Second
	return auth.NewTokens(cmp.Or(c.AuthToken, "simple"), life, time.Now)
}

// auth returns what package api needs of users and roles.
func (f *frontend) auth() (*api.Auth, error) {
	n := f.n
	t, err := n.cfg.tokens()
	if err != nil {
		return nil, err
	}
	for _, w := range t.Warnings() {
		n.log.Warn("--auth-token: " + w)
	}
	if n.registrar.tokenClock, err = newTokenClock(n); err != nil {
		return nil, err
	}
	t.Node, t.ClusterTime = n.cfg.Name, n.registrar.tokenClock.Now
	t.Ahead = func(node string, by time.Duration) {
		n.log.Warn("rejected a token because another node's clock is ahead; synchronize the clocks",
			zap.String("node", node), zap.Duration("ahead", by))
	}
	return &api.Auth{Store: n.users, Tokens: t, Passwords: auth.NewPasswords(int(n.cfg.BcryptCost))}, nil
}

func newTokenClock(n *Node) (*tokenclock.Clock, error) {
	return tokenclock.New(tokenclock.Deps{
		Monotonic: n.cfg.Clock, Wall: n.wall.Own, Store: n.data, Transport: n.net, Logger: n.log,
		Enabled: func() bool { return n.users.Copy().Enabled() },
		Voters: func() []ids.NodeID {
			return slices.DeleteFunc(slices.Clone(n.peers.voters()), func(id ids.NodeID) bool { return id == n.id.Node || !n.net.Alive(id) })
		},
	})
}
