package guard

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
)

// watchPause is the time before a watch asks for the newest copy again.
const watchPause = 100 * time.Millisecond

// On reports whether clients need permission.
func (g *Guard) On() bool { return g.cfg.Store.Copy().Enabled() }

// PermitWatch returns etcd's error if a client may not watch [key, end). Nothing that a watch does later
// would show that the copy of the users was old. So the caller first makes an exchange that begins after the
// request came, and PermitWatch waits for the copy that it named.
func (g *Guard) PermitWatch(ctx context.Context, key, end []byte) error {
	if !g.On() && len(namespace.Of(ctx)) == 0 || IsNode(ctx) || FromOwner(ctx) {
		return nil
	}
	copies := [...]func(context.Context) (*auth.Copy, error){
		func(ctx context.Context) (*auth.Copy, error) { return g.await(ctx, g.cfg.Store.Heard()) },
		g.Fresh, // before a refusal
	}
	var refusal error
	for _, next := range copies {
		c, err := next(ctx)
		for err != nil {
			if !clock.Sleep(ctx, watchPause) {
				return err
			}
			c, err = next(ctx)
		}
		id, err := g.identifyBound(ctx, c)
		if err == nil {
			err = c.Check(id, auth.Need{Key: key, End: end})
		}
		if refusal = err; refusal == nil {
			break
		}
	}
	return refusal
}

// Watcher is the client of a stream of watches, for as long as the stream lives.
type Watcher struct {
	g   *Guard
	ctx context.Context
	// login is kept, because watches do not end when the client's token expires. It is nil until the client is
	// identified.
	login atomic.Pointer[login]
}

// login is the identity of a stream, and the password hash that its user had then.
type login struct {
	auth.Identity
	hash []byte // empty: the user has no password, or was deleted
}

// watcherKey is the context key of a *Watcher.
type watcherKey struct{}

// Watcher returns the client of a stream. ctx is the context of the call.
func (g *Guard) Watcher(ctx context.Context) *Watcher { return &Watcher{g: g, ctx: ctx} }

// Context returns the context of the call, in which the client keeps its identity after its token has expired.
func (w *Watcher) Context() context.Context { return context.WithValue(w.ctx, watcherKey{}, w) }

// Access returns what the client may watch now. It does not block.
func (w *Watcher) Access() Watched {
	c := w.g.cfg.Store.Copy()
	if !c.Enabled() && len(namespace.Of(w.ctx)) == 0 || IsNode(w.ctx) || FromOwner(w.ctx) {
		return Watched{auth.Everything()}
	}
	id, ok := w.identity(c)
	if !ok {
		var err error
		if id, err = w.g.identifyBound(w.ctx, c); err != nil {
			return Watched{auth.Refused(err)}
		}
		w.login.Store(&login{id, c.User(id.User).GetPassword()})
	}
	if err := checkBound(w.ctx, c, id); err != nil {
		return Watched{auth.Refused(err)}
	}
	return Watched{c.Access(id)}
}

// identity returns the client, if it was identified before. Setting the same password again revokes the user's
// tokens, but not its streams: configuration tools do that on every run.
func (w *Watcher) identity(c *auth.Copy) (id auth.Identity, ok bool) {
	l := w.login.Load()
	if l == nil {
		return id, false
	}
	id = l.Identity
	switch u := c.User(id.User); {
	case len(l.hash) == 0 || id.Since == auth.Certified || c.Alive(id) == nil: // a certificate proves no password
	case bytes.Equal(l.hash, u.GetPassword()):
		id.Since = u.GetSince()
	default: // the old password must not bring the stream back later
		w.login.Store(&login{Identity: id})
	}
	return id, true
}

// Watched is what a client may watch. Equal values permit the same.
type Watched struct{ auth.Access }

// Permit returns etcd's error if the client may not watch [key, rangeEnd).
func (w Watched) Permit(key, rangeEnd []byte) error {
	return w.Check(auth.Need{Key: key, End: rangeEnd})
}
