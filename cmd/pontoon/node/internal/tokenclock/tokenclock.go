// Package tokenclock keeps the cluster-wide time by which simple auth tokens expire. Any node must be able to tell a
// token's age, even if the issuer is down and the wall clocks are wrong.
//
// On each node, the time advances with the monotonic clock. A starting node adopts the time of the placement voters.
// It then exchanges times with them periodically, and both sides keep the later one, which corrects drift. The time
// never goes back on a running node, so an expired token stays expired.
//
// The wall clock matters only if no voter has a time: it gives a new cluster its initial value, and measures how long
// a stopped cluster was down.
package tokenclock

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	callTimeout = time.Second
	// syncEvery is the interval of exchanges while auth is enabled, and idleEvery that while it is not.
	syncEvery, idleEvery = 5 * time.Second, 10 * time.Minute
	saveEvery            = time.Minute
	// savedName is a node-local value with a reading of this clock and one of the wall clock.
	savedName = "token-clock"
)

// Store has node-local values.
type Store interface {
	GetNodeValue(name string) (value []byte, ok bool, err error)
	SetNodeValue(name string, value []byte) error
}

// Deps are the parts of the node that a Clock uses.
type Deps struct {
	Monotonic clock.Clock
	Wall      func() time.Time
	Store     Store
	Transport transport.Transport
	Voters    func() []ids.NodeID // the other voters of the placement group that are reachable
	Enabled   func() bool         // whether auth is
	Logger    *zap.Logger
}

// Clock is one node's view of the time. It is safe for concurrent use.
type Clock struct {
	deps Deps
	// offset is the time in Unix nanoseconds, minus Monotonic. It is nil until the node has a time.
	offset atomic.Pointer[int64]
	// estimate is the offset that the wall clock suggests, and floor the one that assumes no downtime.
	estimate, floor int64
}

// New returns a clock, and registers it with a transport that has not been started.
func New(deps Deps) (*Clock, error) {
	saved, _, err := deps.Store.GetNodeValue(savedName)
	if err != nil {
		return nil, err
	}
	last, down, now := int64(0), deps.Wall().UnixNano(), int64(deps.Monotonic.Now())
	if len(saved) >= 16 {
		last, down = decode(saved), max(0, down-decode(saved[8:]))
	}
	c := &Clock{deps: deps, estimate: last + down - now, floor: last - now}
	deps.Transport.Handle(transport.MethodTokenClock, func(_ ids.NodeID, theirs []byte, reply func([]byte, error)) {
		c.merge(theirs)
		reply(c.reading(), nil)
	})
	return c, nil
}

// Now returns the time.
func (c *Clock) Now() time.Time {
	offset := c.offset.Load()
	if offset == nil {
		offset = &c.estimate
	}
	return time.Unix(0, *offset+int64(c.deps.Monotonic.Now()))
}

// Join adopts the cluster's time. Call it once the placement group is reachable, and before clients are served.
func (c *Clock) Join(ctx context.Context) {
	c.exchange(ctx)
	if c.offset.CompareAndSwap(nil, &c.estimate) {
		c.exchange(ctx) // other nodes may have chosen their own estimates meanwhile
	}
}

// Run keeps the clock synchronized and saved, until ctx ends.
func (c *Clock) Run(ctx context.Context) {
	c.save()
	var synced time.Time
	for saved := time.Now(); clock.Rest(ctx, syncEvery); {
		enabled := c.deps.Enabled()
		if enabled || time.Since(synced) >= idleEvery {
			synced = time.Now()
			c.exchange(ctx)
		}
		if enabled && time.Since(saved) >= saveEvery {
			saved = time.Now()
			c.save()
		}
	}
}

func (c *Clock) save() {
	if err := c.deps.Store.SetNodeValue(savedName, append(encode(c.Now()), encode(c.deps.Wall())...)); err != nil {
		c.deps.Logger.Warn("failed to save the clock of auth tokens", zap.Error(err))
	}
}

func (c *Clock) exchange(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, voter := range c.deps.Voters() {
		wg.Go(func() {
			// The next exchange makes up for an error.
			if theirs, err := transport.Call(ctx, c.deps.Transport, voter, transport.MethodTokenClock, c.reading()); err == nil {
				c.merge(theirs)
			}
		})
	}
	wg.Wait()
}

// reading returns the time for a peer. An estimate is withheld: it would let one node that restarts with a wrong wall
// clock expire all tokens.
func (c *Clock) reading() []byte {
	if c.offset.Load() == nil {
		return nil
	}
	return encode(c.Now())
}

// merge advances the clock to a peer's reading.
func (c *Clock) merge(reading []byte) {
	if len(reading) < 8 {
		return
	}
	offset := max(c.floor, decode(reading)-int64(c.deps.Monotonic.Now()))
	for {
		if old := c.offset.Load(); old != nil && *old >= offset || c.offset.CompareAndSwap(old, &offset) {
			return
		}
	}
}

func encode(t time.Time) []byte { return binary.BigEndian.AppendUint64(nil, uint64(t.UnixNano())) }
func decode(b []byte) int64     { return int64(binary.BigEndian.Uint64(b)) }
