package placement

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// addTokenKey is AuthEnable on the condition that the token key is still missing. Without it, a late proposal would enable auth
// after root has disabled it. The leader checks the condition and logs AuthEnable, which every release applies; see condition.go.
const addTokenKey = "AddTokenKey"

// AddTokenKey gives a cluster that has imported its users a key to sign tokens, unless it has ever had one.
func (c *Client) AddTokenKey(ctx context.Context) error {
	command := &pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true, TimeUnix: time.Now().Unix()},
		Method: addTokenKey, TokenKey: auth.NewTokenKey(),
	}
	_, err := c.ChangeAuth(ctx, command)
	if status.Code(err) == codes.Unimplemented { // the leader runs 0.9.0
		_, err = c.ChangeAuth(ctx, asAuthEnable(command))
	}
	return err
}

func asAuthEnable(c *pontoonpb.AuthCommand) *pontoonpb.AuthCommand {
	return &pontoonpb.AuthCommand{Caller: c.Caller, Method: "AuthEnable", TokenKey: c.TokenKey}
}

func (s stateMachine) proposeTokenKey(g *multiraft.Group, p proposal) {
	s.mu.Lock()
	needed := s.mu.catalog.Auth().NeedsTokenKey()
	s.mu.Unlock()
	if !needed { // it is never needed again, so the catalog may be stale
		p.done(catalog.Result{})
		return
	}
	enable := &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Auth{Auth: asAuthEnable(p.command.GetAuth())}}
	s.proposeUnless(g, nil, []*pontoonpb.PlacementCommand{enable}, p.done)
}
