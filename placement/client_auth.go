package placement

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// This file is the node's side of users and roles. Each node authorizes requests with its own copy of them. A change
// that revokes access returns only once the sequencer rejects requests that older copies have authorized; its fence is
// the least version that it accepts. See sequencer.Request.AuthLeast.
//
//	OnAuth ──► the node fetches the new version (AuthSince) ──► PromiseAuth ──► the fence rises

// OnAuth sets a function that is called when there is a newer version of users and roles. It must not block. Call
// OnAuth before Start.
func (c *Client) OnAuth(f func(version uint64)) { c.session.OnAuth(f) }

// AuthBar returns the least version of users and roles that may authorize a request, as far as this node knows.
func (c *Client) AuthBar() uint64 { return c.session.AuthBar() }

// PromiseAuth declares that this node no longer authorizes requests with a version of users and roles below the given
// one. The sequencer is told at once.
func (c *Client) PromiseAuth(version uint64) { c.session.PromiseAuth(version) }

// ConfirmAuth returns the newest version of users and roles, once its revocations are enforced on all nodes.
func (c *Client) ConfirmAuth(ctx context.Context) (version uint64, err error) {
	r := c.session.Confirm(ctx)
	fresh := c.session.Fresh()
	if r.Err != nil || r.Fence >= fresh.AuthRevision {
		return fresh.AuthVersion, r.Err
	}
	return fresh.AuthVersion, c.awaitAuth(ctx, fresh.AuthRevision, fresh.AuthVersion)
}

// awaitAuth waits until an exchange that began after the call shows that the sequencer rejects versions of users and
// roles below fence, and knows at least the given version. All later exchanges then do too.
func (c *Client) awaitAuth(ctx context.Context, fence, version uint64) error {
	for pause := time.Millisecond; ; pause = min(2*pause, 20*time.Millisecond) {
		if r := c.session.Confirm(ctx); r.Err == nil && r.Fence >= fence && c.session.Fresh().AuthVersion >= version {
			return nil
		}
		if !clock.Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

// AuthSince returns how users and roles have changed since a version, or nil if they have not. have says that the
// caller has that version, so that it needs only the difference.
func (c *Client) AuthSince(ctx context.Context, version uint64, have bool) (*pontoonpb.AuthDelta, error) {
	var all *pontoonpb.AuthDelta
	for from := uint64(0); ; {
		r, err := c.query(
			ctx, &pontoonpb.BookQuery{Auth: true, AuthSince: version, AuthHave: have, AuthFrom: from},
		)
		if err != nil {
			return nil, err
		}
		part := r.GetAuth()
		switch {
		case from == 0:
			all = part
		case part.GetState().GetVersion() != all.GetState().GetVersion():
			from = 0 // users or roles changed between two pages, so start over
			continue
		default:
			all.Users, all.Roles = append(
				all.Users, part.GetUsers()...,
			), append(all.Roles, part.GetRoles()...)
			all.Tenants = append(all.Tenants, part.GetTenants()...)
			all.Retired = append(all.Retired, part.GetRetired()...)
		}
		if from = part.GetNext(); from == 0 {
			return all, nil
		}
	}
}

// AuthChanges returns the last changes of users and roles, oldest first.
func (c *Client) AuthChanges(ctx context.Context) ([]*pontoonpb.AuthChange, error) {
	r, err := c.query(ctx, &pontoonpb.BookQuery{AuthChanges: true})
	return r.GetAuthChanges(), err
}

// ChangeAuth changes users or roles. It returns etcd's response, without its header, once the change holds on
// every node. If the outcome is unknown, the error is an *ids.AmbiguousError.
func (c *Client) ChangeAuth(ctx context.Context, m *pontoonpb.AuthCommand) (response []byte, err error) {
	r, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Auth{Auth: m}}, false)
	if err != nil {
		return nil, err
	}
	c.noticeAuth(r.GetAuthVersion())
	// The commit alone is not enough: an earlier sequencer that knows nothing of the change may still be serving.
	if err := c.awaitAuth(ctx, r.GetAuthVersion(), r.GetAuthState()); err != nil {
		return nil, &ids.AmbiguousError{
			Range: ids.PlacementRange, Reason: "the change was made, but may not have reached all nodes yet: " + err.Error(),
		}
	}
	return r.GetAuthResponse(), wire.ErrorFromProto(r.GetAuthError())
}

// noticeWait is how long a change of users and roles waits for nodes to adopt it. A node that is unreachable for longer
// authorizes purely local requests with its old copy, until it learns of the change.
const noticeWait = 100 * time.Millisecond

// noticeAuth notifies all live nodes of a change, and waits until they have adopted it. Serializable reads and watches
// are checked only against a node's copy. It also saves the sequencer from waiting for idle nodes before it enforces
// the change.
func (c *Client) noticeAuth(version uint64) {
	ctx, cancel := context.WithTimeout(c.ctx, noticeWait)
	defer cancel()
	nodes := []NodeInfo{{ID: c.cfg.Node}}
	all, _ := c.StaleNodes(ctx)
	nodes = append(nodes, slices.DeleteFunc(all, func(n NodeInfo) bool {
		return n.ID == c.cfg.Node || !c.cfg.Transport.Alive(n.ID)
	})...)
	payload := encodeNotice(version, 0)
	followed := make(chan struct{}, len(nodes)) // has room for all replies, so that none blocks
	done := func([]byte, error) { followed <- struct{}{} }
	for _, n := range nodes {
		if n.ID == c.cfg.Node {
			c.HandleAuthNotice(n.ID, payload, done)
		} else {
			c.cfg.Transport.Go(c.ctx, n.ID, transport.MethodAuthNotice, payload, done)
		}
	}
	for range nodes {
		select {
		case <-followed:
		case <-ctx.Done():
			return
		}
	}
}

// encodeNotice returns the payload of a notice: the version of users and roles to wait for, or a new term of the
// placement group. If both are 0, it only asks for an exchange.
func encodeNotice(version, term uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(nil, version), term)
}

// HandleAuthNotice serves transport.MethodAuthNotice: users and roles, the term or the compaction floor have changed.
func (c *Client) HandleAuthNotice(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	version, n := binary.Uvarint(payload)
	if term, _ := binary.Uvarint(payload[max(n, 0):]); term != 0 {
		if c.NoteTerm(term) == term {
			c.session.Elected(from)
		}
		reply(nil, nil)
		return
	}
	c.session.AwaitPromise(version, reply)
	c.Join(exchange.Join{Auth: exchange.Internal, Done: func(exchange.Result) {}}) // the response carries the change
}
