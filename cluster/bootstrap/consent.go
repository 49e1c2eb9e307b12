package bootstrap

import (
	"cmp"
	"context"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// DefaultToken is etcd's default for --initial-cluster-token. Unrelated clusters share it, so it counts as no token.
const DefaultToken = "etcd-cluster"

// refusalCode is the code of a join that lacks consent. It tells the node to try its remaining addresses.
const refusalCode = codes.Unauthenticated

// Consent decides whether a node may add itself to the cluster, and so get a copy of its data. It catches a --join that
// leads to the wrong cluster. It does not stop an attacker, who can use the peer port without joining.
//
// Each member judges by its own flags. A stored token would survive restores and moves, and nobody could change it.
type Consent struct {
	// Token is this member's --initial-cluster-token.
	Token string
	// TokenRequired reports whether a join would bypass the authentication of clients.
	TokenRequired func(context.Context) (bool, error)
}

// check returns an error unless the sender of a request may be added.
func (c *Consent) check(ctx context.Context, req *pontoonpb.IntroduceRequest) error {
	const (
		useToken  = "start the node with the cluster's --initial-cluster-token"
		setTokens = "restart all members with one --initial-cluster-token, other than the default, and start the node with it"
	)
	own, offered := chosenToken(c.Token), chosenToken(req.GetToken())
	if own != "" && offered != "" {
		if own != offered {
			return refusal(req, "the node has another --initial-cluster-token than this member", useToken)
		}
		return nil
	}
	required, err := c.TokenRequired(ctx)
	switch {
	case err != nil:
		return status.Errorf(codes.Unavailable, "pontoon: failed to check whether auth is enabled: %v", err)
	case !required:
		return nil
	case req.GetToken() == "":
		return refusal(req, "clients must authenticate, and the node's release cannot send a token", "upgrade the node")
	case own == "":
		return refusal(req, "clients must authenticate, and this member has no --initial-cluster-token", setTokens)
	}
	return refusal(req, "clients must authenticate, and the node has no --initial-cluster-token", useToken)
}

// chosenToken returns the value of the flag if an operator has chosen it, and otherwise "".
func chosenToken(flag string) string {
	if flag == DefaultToken {
		return ""
	}
	return flag
}

func refusal(req *pontoonpb.IntroduceRequest, cause, remedy string) error {
	return status.Errorf(refusalCode, "pontoon: join refused: %s. If --join leads to the right cluster, %s; "+
		"or first run `etcdctl member add %s --peer-urls=%s`, which can raise the replication factor",
		cause, remedy, cmp.Or(req.GetName(), "NAME"), strings.Join(req.GetPeerUrls(), ","))
}

// isRefusal reports whether a member has withheld its consent. Another member may still give it.
func isRefusal(err error) bool { return status.Code(err) == refusalCode && rejection.Of(err) != nil }
