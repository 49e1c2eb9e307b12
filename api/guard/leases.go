package guard

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// Leases checks permissions for the keys of leases.
type Leases interface {
	// Permitted returns the first refusal of check for keys of a lease. check is called with spans that
	// together have all keys, or with single keys. There are none if the lease does not exist. reach says
	// which keys these were; see Reach.
	Permitted(
		ctx context.Context, id int64, check func(keys ids.Span) error,
	) (reach any, refusal, err error)
	// AllPermitted does the same for all leases.
	AllPermitted(ctx context.Context, check func(keys ids.Span) error) (refusal, err error)
}

// foundLease is what the guard needs of a lease.Reach.
type foundLease interface {
	Incarnation() uint64
	Hidden() bool
}

var _ foundLease = (*lease.Reach)(nil)

// leaseNeed is the permission to read or write all keys of a lease.
type leaseNeed struct {
	id    int64
	write bool
	all   bool // of every lease
}

// mayLeases checks the permissions for leases. It returns etcd's error if the client lacks one, and another
// one if that could not be found out. earlier is the result of the request's previous check, or nil.
func (c *client) mayLeases(ctx context.Context, leases Leases, earlier *leased) (may *leased, refusal, err error) {
	access := c.copy.Access(c.Identity)
	if c.copy.CheckRoot(c.Identity) == nil {
		return &leased{access: access}, nil, nil
	}
	may = &leased{access: access, pins: leaseowner.Pins{}}
	// If the client has just lost the root role, the request is in flight without a filter, so all leases need the check.
	if earlier == nil || earlier.filter != nil {
		may.filter = c.caller().leases()
	}
	ctx = leaseowner.WithFilter(auth.AsNode(ctx), may.filter)
	for _, need := range c.leases {
		check := func(keys ids.Span) error { return access.Check(auth.NeedOf(need.write, keys)) }
		if need.all {
			refusal, err = leases.AllPermitted(ctx, check)
		} else {
			may.reach, refusal, err = leases.Permitted(ctx, need.id, check)
			if found, ok := may.reach.(foundLease); ok {
				may.pins[need.id] = found.Incarnation()
				may.hidden = may.hidden || found.Hidden()
			}
		}
		if refusal != nil || err != nil {
			return nil, refusal, err
		}
	}
	return may, nil, nil
}

// leased is what was checked for the leases of a request.
type leased struct {
	access auth.Access
	reach  any // of the last lease
	filter leaseowner.Filter
	pins   leaseowner.Pins
	hidden bool
}

// hides reports whether the filter hid a lease that exists.
func (l *leased) hides() bool { return l != nil && l.hidden }

// leases selects the leases that the caller sees.
func (c Caller) leases() leaseowner.Filter {
	if c.Root {
		return nil
	}
	return leaseowner.InNamespace(string(c.Namespace))
}

// VisibleLeases selects the leases that a client sees: all for root, and otherwise those of its own namespace. The error is
// etcd's.
func (g *Guard) VisibleLeases(ctx context.Context) (leaseowner.Filter, error) {
	c := g.cfg.Store.Copy()
	if _, checked := auth.PassOf(ctx).(*pass); checked || IsNode(ctx) || !c.Enabled() || FromOwner(ctx) {
		return CallerOf(ctx).leases(), nil
	}
	id, err := g.identifyBound(ctx, c) // a keep-alive stream
	return (&client{Identity: id, copy: c}).caller().leases(), err
}

// handlePinned passes on a permitted request, which may attach keys only to the leases that were checked.
func handlePinned(ctx context.Context, req any, handle grpc.UnaryHandler) (any, error) {
	p, ok := auth.PassOf(ctx).(*pass)
	if !ok || p.leased.Load() == nil {
		return handle(ctx, req)
	}
	for {
		pins := p.leased.Load().pins
		resp, err := handle(leaseowner.WithPins(ctx, pins), req)
		if _, txn := req.(*pb.TxnRequest); !txn || !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			return resp, err
		}
		// The comparisons may have seen writes that followed a new grant of the lease, so the error could be outdated.
		if err := p.Renew(ctx, 0); err != nil {
			return nil, err
		}
		if maps.Equal(pins, p.leased.Load().pins) {
			return resp, err
		}
	}
}

// Reach returns where the lease of a request could have keys when the request was permitted. The service then
// makes sure that it has none elsewhere. It is nil if the client has permission for all keys.
func Reach(ctx context.Context) any {
	if p, ok := auth.PassOf(ctx).(*pass); ok && p.leased.Load() != nil {
		return p.leased.Load().reach
	}
	return nil
}

// Clients keep leases alive every few seconds, and a stream may do so for thousands. So a client that was
// permitted to do it may go on for a while, unless its permissions change.

// keepAliveAgain is how long.
const keepAliveAgain = 10 * time.Second

// keptMax bounds the leases of which this is known.
const keptMax = 1 << 16

// kept has the leases that clients may keep alive.
type kept struct {
	mu    sync.Mutex
	until map[keeper]time.Time // guarded by mu
}

// keeper is a lease and what a client may do.
type keeper struct {
	lease  int64
	access auth.Access
}

func (k *kept) has(who keeper) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return time.Now().Before(k.until[who])
}

func (k *kept) add(who keeper) {
	now := time.Now()
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.until) >= keptMax {
		maps.DeleteFunc(k.until, func(_ keeper, until time.Time) bool { return now.After(until) })
	}
	if k.until == nil || len(k.until) >= keptMax {
		k.until = map[keeper]time.Time{}
	}
	k.until[who] = now.Add(keepAliveAgain)
}

// keepAlive is the rule for the requests of a stream that keeps leases alive.
var keepAlive = &Rule{request, nil}

// MayKeepAlive reports whether it is known already that a client may keep a lease alive. It does not block.
func (g *Guard) MayKeepAlive(ctx context.Context, lease int64) bool {
	c := g.cfg.Store.Copy()
	if !c.Enabled() || IsNode(ctx) {
		return true
	}
	id, err := g.identify(ctx, c)
	return err == nil && (c.CheckRoot(id) == nil || g.kept.has(keeper{lease, c.Access(id)}))
}

// PermitKeepAlive returns etcd's error if a client may not keep a lease alive.
func (g *Guard) PermitKeepAlive(ctx context.Context, lease int64) error {
	ctx, err := g.permit(ctx, keepAlive, &pb.LeaseKeepAliveRequest{ID: lease})
	if err != nil {
		return err
	}
	if p, ok := auth.PassOf(ctx).(*pass); ok {
		g.kept.add(keeper{lease, p.leased.Load().access})
	}
	return nil
}
