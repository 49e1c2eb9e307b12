package guard

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Store has this node's copy of the users and roles. Its methods may be called concurrently.
type Store interface {
	// Copy returns the copy that the node has. It does not block.
	Copy() *auth.Copy
	// Heard returns the newest version of users and roles that the sequencer has reported to this node.
	Heard() uint64
	// Await waits until the copy has at least the given version.
	Await(ctx context.Context, version uint64) (*auth.Copy, error)
	// Confirm makes an exchange with the sequencer that begins after the call. It returns a version that has
	// every change that was answered before the call. Grants are such changes, too.
	Confirm(ctx context.Context) (version uint64, err error)
}

// Config configures a Guard.
type Config struct {
	Store  Store
	Tokens *auth.Tokens
	Leases Leases
	Limits eval.Limits
	// CertAuth names clients without a token by their certificates (--client-cert-auth), and CertIdentity says how.
	CertAuth     bool
	CertIdentity auth.CertIdentity
	// Timeout is how long a refusal may wait for a newer copy.
	Timeout time.Duration
}

// Guard permits or refuses the calls of clients. Its methods may be called concurrently.
type Guard struct {
	cfg       Config
	exchanges *exchanges
	kept      kept
}

// New makes a Guard. Close has to be called at the end.
func New(cfg Config) *Guard {
	return &Guard{cfg: cfg, exchanges: newExchanges(cfg.Store.Confirm, cfg.Timeout)}
}

// Close fails the refusals that wait for a newer copy, and waits for the guard's goroutine.
func (g *Guard) Close() { g.exchanges.close() }

// NoRule is the answer to a call of a method without a rule.
func NoRule(fullMethod string) error {
	return status.Errorf(codes.Unimplemented, "pontoon: method %q is not served: it has no rule", fullMethod)
}

// Checked returns an error for a request that was not permitted, if auth is on. Services call it. So they
// refuse requests that have reached them without passing the guard.
func (g *Guard) Checked(ctx context.Context) error {
	if !g.cfg.Store.Copy().Enabled() || auth.PassOf(ctx) != nil {
		return nil
	}
	return rpctypes.ErrGRPCUserEmpty
}

// Unary passes a request on to its service if the client may make it.
func (g *Guard) Unary(ctx context.Context, r *Rule, req any, handle grpc.UnaryHandler) (any, error) {
	if r.needs == open {
		return handle(ctx, req)
	}
	if g.cfg.Store.Copy().Fence() == 0 {
		// Auth has never been on, so ranges do not check the auth version of the request.
		resp, err := handle(ctx, req)
		if err == nil || !errors.Is(err, rpctypes.ErrGRPCUserEmpty) || !g.turnedOn(ctx) {
			return resp, err
		}
		// Auth was turned on before the request had an effect, and without a pass it was refused.
	}
	ctx, err := g.permit(ctx, r, req)
	if err != nil {
		return nil, err
	}
	switch limitedTo(ctx) {
	case viewer:
		return RedactResult(handle(ctx, req))
	case operator:
		return restrictResult(handle(ctx, req))
	}
	return handlePinned(ctx, req, handle)
}

// PermitNow returns a context with which a request may be passed on to its service, if that is clear without
// waiting. Otherwise Unary has to decide.
func (g *Guard) PermitNow(ctx context.Context, r *Rule, req any) (context.Context, bool) {
	c := g.cfg.Store.Copy()
	if r.needs == open || c.Fence() == 0 {
		return ctx, true
	}
	if FromOwner(ctx) || r.needs != request || conditionOf(ctx, req) != nil {
		return nil, false
	}
	id, refusal := g.identifyBound(ctx, c)
	by := client{Identity: id, copy: c}
	if refusal != nil || by.may(req) != nil || len(by.leases) > 0 {
		return nil, false
	}
	p := &pass{g: g, rule: r, req: req}
	p.ctx.Context, p.ctx.Pass = ctx, p
	p.permitted(&by)
	return &p.ctx, true
}

func (g *Guard) turnedOn(ctx context.Context) bool {
	c, err := g.Fresh(ctx)
	return err == nil && c.Enabled()
}

// permit returns a context with a pass for a request, or the reason why the client may not make it.
func (g *Guard) permit(ctx context.Context, r *Rule, req any) (context.Context, error) {
	condition := conditionOf(ctx, req)
	if condition != nil { // adding a tenant or releasing a prefix does not move the fence, so a stale copy would go unnoticed
		if _, err := g.Fresh(ctx); err != nil {
			return nil, err
		}
	}
	if FromOwner(ctx) {
		if condition == nil {
			return auth.AsNode(ctx), nil
		}
		p := &ownerPass{g: g, condition: condition}
		return auth.WithPass(ctx, p), p.Renew(ctx, 0)
	}
	p := &pass{g: g, rule: r, req: req, condition: condition}
	p.ctx.Context, p.ctx.Pass = ctx, p
	if err := p.Renew(ctx, g.minVersion(ctx, req)); err != nil {
		return nil, err
	}
	return &p.ctx, nil
}

// minVersion returns the oldest auth version that may permit a request. Ranges cannot be relied on to notice that the
// namespace of a lease request is outdated, so these wait for every change that the node has heard of.
func (g *Guard) minVersion(ctx context.Context, req any) uint64 {
	switch req.(type) {
	case *pb.LeaseGrantRequest, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest:
		return g.cfg.Store.Heard()
	case *pb.LeaseKeepAliveRequest:
		if len(namespace.Of(ctx)) > 0 { // other clients must not risk their leases by waiting for the placement group
			return g.cfg.Store.Heard()
		}
	}
	return 0
}

// pass is a permitted request.
type pass struct {
	g       *Guard
	rule    *Rule
	req     any
	ctx     auth.PassContext // carries the client's token or certificate
	version atomic.Uint64
	leased  atomic.Pointer[leased] // nil: the request names no lease
	limit   atomic.Uint32          // a level; see limitedTo

	condition *binding.Condition // nil: none

	mu sync.Mutex
	by auth.Identity // guarded by mu: the client
	at *auth.Copy    // guarded by mu: the copy that permitted the request last
}

// permitted records a successful check.
func (p *pass) permitted(c *client) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.by, p.at = c.Identity, c.copy
	p.version.Store(c.copy.Version())
}

// Version implements auth.Pass.
func (p *pass) Version() uint64 { return p.version.Load() }

// Renew implements auth.Pass. It may be called concurrently, for parts of the request.
func (p *pass) Renew(ctx context.Context, version uint64) error {
	c := p.g.cfg.Store.Copy()
	if c.Version() < version {
		var err error
		if c, err = p.g.await(ctx, version); err != nil {
			return err
		}
	}
	refusal, err := p.try(ctx, c)
	// An outdated copy may hide a lease, just as it may deny a request.
	if err != nil || refusal == nil && !p.leased.Load().hides() {
		return err
	}
	if p.rule.check != nil {
		if err := p.rule.check(namespace.Original(p.ctx.Context, p.req), p.g.cfg.Limits); err != nil {
			return err
		}
	}
	if c, err = p.g.Fresh(ctx); err != nil {
		return err
	}
	refusal, err = p.try(ctx, c)
	return cmp.Or(refusal, err)
}

// try checks the request against a copy of the users and roles. refusal is etcd's error if the copy denies the request,
// and err is set if the check itself failed.
func (p *pass) try(ctx context.Context, c *auth.Copy) (refusal, err error) {
	id, refusal := p.g.identifyBound(p.ctx.Context, c)
	if refusal != nil {
		return refusal, nil
	}
	by := client{Identity: id, copy: c}
	switch p.rule.needs {
	case open, nothing:
	case identity:
		refusal = c.Check(id)
	case request:
		refusal = cmp.Or(by.may(p.req), checkCondition(p.condition, c))
	case viewer, operator:
		refusal = p.tryBuiltIn(c, id)
	default:
		refusal = c.CheckRoot(id)
		if refusal != nil && c.HasBuiltIn(id, auth.OperatorRole) && isOwnRequest(p.req) {
			refusal = ErrNeedsRoot
		}
	}
	if refusal == nil && len(by.leases) > 0 {
		var may *leased
		if may, refusal, err = by.mayLeases(ctx, p.g.cfg.Leases, p.leased.Load()); may != nil {
			p.leased.Store(may)
		}
	}
	if refusal == nil && err == nil {
		p.permitted(&by)
	}
	return refusal, err
}

// tryBuiltIn checks a request that a built-in role may permit, and notes if nothing else does.
func (p *pass) tryBuiltIn(c *auth.Copy, id auth.Identity) (refusal error) {
	refusal = c.CheckRoot(id)
	switch {
	case refusal == nil:
	case c.HasBuiltIn(id, auth.OperatorRole):
		if refusal = checkOperatorRequest(p.req); refusal == nil {
			p.limit.Store(uint32(operator))
		}
	case p.rule.needs == viewer && c.HasBuiltIn(id, auth.ViewerRole) && viewerMayAsk(p.req):
		p.limit.Store(uint32(viewer))
		refusal = nil
	}
	return refusal
}

// limitedTo returns viewer or operator if only that role has permitted a request, and otherwise open.
func limitedTo(ctx context.Context) level {
	if p, ok := auth.PassOf(ctx).(*pass); ok {
		return level(p.limit.Load())
	}
	return open
}

// Fresh returns a copy of the users and roles with every change that was acknowledged before the call.
func (g *Guard) Fresh(ctx context.Context) (*auth.Copy, error) {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timeout)
	defer cancel()
	version, err := g.exchanges.join(ctx)
	if err != nil {
		return nil, router.TimeoutError(ctx, err)
	}
	if c := g.cfg.Store.Copy(); c.Version() >= version {
		return c, nil
	}
	return g.await(ctx, version)
}

// await is Store.Await with the errors that clients get.
func (g *Guard) await(ctx context.Context, version uint64) (*auth.Copy, error) {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timeout)
	defer cancel()
	c, err := g.cfg.Store.Await(ctx, version)
	if err != nil {
		return nil, router.TimeoutError(ctx, err)
	}
	return c, nil
}
