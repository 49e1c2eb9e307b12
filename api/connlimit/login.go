package connlimit

import (
	"context"
	"maps"
	"runtime"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/metadata"
)

// clientBurst is how many clients a user may start at once on a saturated node. A kube-apiserver has about as many.
var clientBurst = threshold.New("connlimit.clientBurst", 64, 0)

const (
	// After the burst, it may start one per clientInterval and CPU. With TLS, their handshakes take a few percent of that CPU.
	clientInterval = 40 * time.Millisecond
	// loginDelayMax is also how long the node counts as saturated afterwards, because the delays themselves relieve it.
	loginDelayMax = 2 * grace
)

// LoggedIn charges the connection of a successful login to its user. If the user competes with others, it may delay the
// first login of a new client, by at most half of the time that ctx has left.
//
// Before the handshake, a flood cannot be told from probes or from other users behind the same proxy. And a client that
// reconnects may have leases to renew, so a login that carries a token, even an expired one, is never delayed.
func LoggedIn(ctx context.Context, user string, competes bool) {
	c := connOf(ctx)
	if c == nil {
		return
	}
	known := c.settled.Load() || len(metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)) > 0
	_ = c.claim(user)                          // the next call reports it
	if known || !competes || c.provisional() { // a provisional connection would be closed meanwhile
		return
	}
	limit := loginDelayMax
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	if delay := c.limiter.arrivals.reserve(user, limit); delay > 0 {
		c.limiter.log.Warn("delayed the login of a user that opens many connections while the CPUs are saturated; "+
			"reuse its clients", zap.String("user", user))
		clock.Sleep(ctx, delay)
	}
}

// arrivals spaces the new clients of each user while the CPUs are saturated.
type arrivals struct {
	cpus cpu.Pressure

	mu        sync.Mutex           // guards all below
	saturated time.Time            // when the CPUs last were
	refilled  map[string]time.Time // by user: when it has its whole burst again
}

// reserve returns how long a new client has to wait, which is at most limit.
func (a *arrivals) reserve(user string, limit time.Duration) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	if a.cpus.Short() {
		a.saturated = now
	} else if now.Sub(a.saturated) > loginDelayMax {
		return 0
	}
	if !a.refilled[user].After(now) {
		maps.DeleteFunc(a.refilled, func(_ string, at time.Time) bool { return !at.After(now) })
		a.refilled[user] = now
	}
	interval := clientInterval / time.Duration(runtime.GOMAXPROCS(0))
	refilled := a.refilled[user].Add(interval)
	delay := refilled.Sub(now) - time.Duration(clientBurst.Get())*interval
	if delay > limit { // it is not charged, so the delays end soon after a flood
		return limit
	}
	a.refilled[user] = refilled
	return delay
}
