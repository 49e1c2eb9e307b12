package kvdiff

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/peers/requests"
)

// users are the users of a run, which both sides have, and the clients that log in as these. Requests go to the
// sockets of the servers.
type users struct {
	*run
	clients   []*embedded.Client   // of etcd, and of each node
	jwt       bool                 // tokens are of this kind
	passwords map[string][2]string // by user, of each side; missing: the user cannot log in
	tokens    []*token             // the last ones
	kept      map[int64]time.Time  // leases, and when clients without role root could keep them alive last
	by        caller               // of the next request

	turnedOn  int
	excuses   map[string]int
	permitted int // requests with an effect or data, while auth is on, of clients without role root
}

// token is what a user got from each side.
type token struct {
	user string
	text [sideCount]string
	over bool // since then the user was deleted, or got another password
}

// caller is the client of a request.
type caller struct {
	*token        // nil: no identity
	header string // that has the token
	json   bool
	issued [sideCount]string // the tokens in the answers
}

func (c *caller) show() string {
	way := ""
	if c.json {
		way = " in JSON"
	}
	if c.token == nil {
		return way
	}
	return fmt.Sprintf("%s by %q (over: %v), header %q: %q", way, c.user, c.over, c.header, c.text)
}

// sign returns a context with the token for one side.
func (c *caller) sign(ctx context.Context, side int) context.Context {
	if c.token == nil {
		return ctx
	}
	text := c.text[side]
	if c.header == rpctypes.TokenFieldNameSwagger {
		text = "Bearer " + text
	}
	return metadata.AppendToOutgoingContext(ctx, c.header, text)
}

// clientOf returns the client of one side. node matters only for Pontoon.
func (u *users) clientOf(side, node int) *embedded.Client {
	switch side {
	case etcdSide:
		return u.clients[0]
	case previousSide:
		return u.previous
	}
	return u.clients[1+node]
}

// ask is run.ask with users.
func (u *users) ask(ctx context.Context, c *call, req proto.Message, side int) (proto.Message, error) {
	if u.jwt && side == etcdSide && c.by.token != nil {
		u.renew(c.by.token)
	}
	ctx = c.by.sign(ctx, side)
	client := u.clientOf(side, c.node)
	do := client.Do
	if c.by.json {
		do = client.DoJSON
	}
	if r, ok := req.(*pb.AuthenticateRequest); ok && side == pontoonSide {
		r.Password = u.password(r)
	}
	resp, err := do(ctx, req)
	if r, ok := resp.(*pb.AuthenticateResponse); ok {
		c.by.issued[side], r.Token = r.Token, ""
	}
	return resp, err
}

// renew gets another JWT from etcd, where any change of users or roles ends all of them.
func (u *users) renew(t *token) {
	if r, err := u.etcd.Server.AuthStore().Authenticate(u.t.Context(), t.user, ""); err == nil {
		t.text[etcdSide] = r.Token
		t.text[previousSide] = r.Token // it has the same key and the same auth revision
	}
}

// password returns what Pontoon gets as a password. It mostly is the same as for etcd. But etcd ignores the hashed
// password of a new user, whose password is empty then.
func (u *users) password(r *pb.AuthenticateRequest) string {
	switch p := u.passwords[r.Name]; r.Password {
	case p[0]:
		return p[1]
	case p[1]:
		return p[0]
	}
	return r.Password
}

// as makes a user the caller of the next requests.
func (u *users) as(name string) {
	u.by = caller{header: rpctypes.TokenFieldNameGRPC}
	if !u.enabled() {
		return
	}
	t := u.login(name)
	if t == nil {
		u.t.Fatalf("seed %d: %s cannot log in", u.seed, name)
	}
	u.by.token = t
}

// login returns a good token of a user, or nil if there is none.
func (u *users) login(name string) *token {
	by := u.by
	defer func() { u.by = by }()
	for range 2 {
		for _, t := range slices.Backward(u.tokens) {
			if t.user == name && !t.over {
				return t
			}
		}
		u.by = caller{}
		u.step(0, &pb.AuthenticateRequest{Name: name, Password: u.passwords[name][0]})
	}
	return nil
}

func (u *users) enabled() bool { return u.etcd.Server.AuthStore().IsAuthEnabled() }

// isRoot reports whether a client may do everything.
func (u *users) isRoot(c *caller) bool {
	id := &auth.AuthInfo{}
	if c.token != nil && !c.over {
		id.Username = c.user
	}
	return u.etcd.Server.AuthStore().IsAdminPermitted(id) == nil
}

// note remembers what an answer tells about the users. It is called for all runs.
func (u *users) note(c *call) {
	if u == nil {
		return
	}
	u.gen.Revision = u.etcd.Server.KV().Rev() // headers of recipes may be older
	if c.etcd.err != nil {
		return
	}
	if c.by.token != nil && u.enabled() && !u.isRoot(&c.by) {
		u.permitted++
	}
	switch r := c.req.(type) {
	case *pb.LeaseKeepAliveRequest:
		if !u.isRoot(&c.by) {
			u.kept[r.ID] = time.Now()
		}
	case *pb.AuthenticateRequest:
		if u.tokens = append(u.tokens, &token{user: r.Name, text: c.by.issued}); len(u.tokens) > 12 {
			u.tokens = u.tokens[1:]
		}
	case *pb.AuthUserAddRequest:
		if !r.Options.GetNoPassword() {
			u.passwords[r.Name] = [2]string{r.Password, u.plain(r.Password, r.HashedPassword)}
		}
	case *pb.AuthUserChangePasswordRequest:
		u.end(r.Name)
		if _, ok := u.passwords[r.Name]; ok {
			p := u.plain(r.Password, r.HashedPassword)
			if r.Password+r.HashedPassword == "" {
				p = noPassword
			}
			u.passwords[r.Name] = [2]string{p, p}
		}
	case *pb.AuthUserDeleteRequest:
		u.end(r.Name)
		delete(u.passwords, r.Name)
	case *pb.AuthDisableRequest:
		if !u.jwt {
			for _, t := range u.tokens {
				t.user = "" // neither side knows it any more
			}
		}
	}
}

// end notes that a user's tokens are over.
func (u *users) end(name string) {
	for _, t := range u.tokens {
		t.over = t.over || t.user == name
	}
}

// plain returns the password that a request sets.
func (u *users) plain(password, hashed string) string {
	if password != "" || hashed == "" {
		return password
	}
	hash, _ := base64.StdEncoding.DecodeString(hashed)
	for _, p := range requests.Passwords {
		if bcrypt.CompareHashAndPassword(hash, []byte(p)) == nil {
			return p
		}
	}
	return noPassword
}

// noPassword stands for a hash that no password has.
const noPassword = "none"

// excused reports whether an answer differs only because Pontoon does something else on purpose. The other
// such points need a change of the request: see password, grantable and emptySpans.
func (u *users) excused(c *call) bool {
	if u == nil {
		return false
	}
	says := func(a answer, err error) bool {
		return a.err != nil && strings.HasSuffix(status.Convert(a.err).Message(), rpctypes.ErrorDesc(err))
	}
	why := ""
	_, authenticates := c.req.(*pb.AuthenticateRequest)
	renewal, renews := c.req.(*pb.LeaseKeepAliveRequest)
	switch {
	// etcd forgets the simple tokens of a user that is deleted or gets another password. Here, such a token is known
	// to be over.
	case c.by.token != nil && c.by.over && says(c.etcd, rpctypes.ErrGRPCInvalidAuthToken) &&
		says(c.ours, rpctypes.ErrGRPCAuthOldRevision):
		why = "the token is over"
	// To guess which users there are must not be easy. So a user without password gets the same answer as others.
	case authenticates && says(c.etcd, auth.ErrNoPasswordUser) && says(c.ours, rpctypes.ErrGRPCAuthFailed):
		why = "the user has no password"
	// A client that could keep a lease alive may do so for ten seconds more, whatever keys the lease gets.
	case renews && says(c.etcd, rpctypes.ErrGRPCPermissionDenied) && c.ours.err == nil &&
		c.began.Sub(u.kept[renewal.ID]) < 10*time.Second:
		why = "the lease got other keys"
	default:
		return false
	}
	u.excuses[why]++
	return true
}

// permissions returns what a role may do.
func (u *users) permissions(role string) []*authpb.Permission {
	r, err := u.etcd.Server.AuthStore().RoleGet(&pb.AuthRoleGetRequest{Role: role})
	if err != nil {
		return nil
	}
	return r.Perm
}

// grantable revokes a permission that is going to be granted again, if etcd would not find it: it looks only at the
// first one with the same key, and then has the permission twice.
func (u *users) grantable(r *pb.AuthRoleGrantPermissionRequest) {
	sameKey, same := 0, false
	for _, p := range u.permissions(r.Name) {
		if string(p.Key) == string(r.Perm.GetKey()) {
			sameKey++
			same = same || string(p.RangeEnd) == string(r.Perm.GetRangeEnd())
		}
	}
	if !same || sameKey < 2 {
		return
	}
	by := u.by
	u.as("root")
	u.step(0, &pb.AuthRoleRevokePermissionRequest{Role: r.Name, Key: r.Perm.Key, RangeEnd: r.Perm.RangeEnd})
	u.by = by
}

// emptySpans changes the spans of a request whose end is not above their key, if etcd permits them and not the key, or
// the reverse. What it permits then depends on the shape of a tree. Here, only the key counts.
func (u *users) emptySpans(req proto.Message) {
	if u.by.token == nil || !u.enabled() {
		return
	}
	store := u.etcd.Server.AuthStore()
	id := &auth.AuthInfo{Username: u.by.user, Revision: store.Revision()}
	eachSpan(req, func(key []byte, end *[]byte) {
		if len(*end) == 0 || string(*end) == "\x00" || string(*end) > string(key) {
			return
		}
		for _, permitted := range []func(*auth.AuthInfo, []byte, []byte) error{
			store.IsRangePermitted, store.IsDeleteRangePermitted,
		} {
			if permitted(id, key, *end) != permitted(id, key, nil) {
				*end = nil
				u.excuses["an empty span"]++
				return
			}
		}
	})
}

// eachSpan calls f for the key and the end of each part of a request.
func eachSpan(req proto.Message, f func(key []byte, end *[]byte)) {
	switch r := req.(type) {
	case *pb.RangeRequest:
		f(r.Key, &r.RangeEnd)
	case embedded.Stream:
		f(r.Key, &r.RangeEnd)
	case *pb.DeleteRangeRequest:
		f(r.Key, &r.RangeEnd)
	case *pb.WatchCreateRequest:
		f(r.Key, &r.RangeEnd)
	case *pb.TxnRequest:
		for _, c := range r.Compare {
			f(c.Key, &c.RangeEnd)
		}
		for _, op := range slices.Concat(r.Success, r.Failure) {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				eachSpan(o.RequestRange, f)
			case *pb.RequestOp_RequestDeleteRange:
				eachSpan(o.RequestDeleteRange, f)
			case *pb.RequestOp_RequestTxn:
				eachSpan(o.RequestTxn, f)
			}
		}
	}
}
