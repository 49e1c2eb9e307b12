package client

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/roundrobin"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
)

// policy is the name of the balancer. gRPC finds balancers in a table that must not change once there are
// connections. So this one is entered when the program is loaded.
var policy = func() string {
	balancer.Register(builder{})
	return builder{}.Name()
}()

type builder struct{}

// Name implements balancer.Builder.
func (builder) Name() string { return "pontoon_nodes" }

// Build implements balancer.Builder.
func (builder) Build(cc balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	n := &nodes{conns: map[balancer.SubConn]*conn{}}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.streams.Store(&[]*stream{})
	n.Balancer = balancer.Get(roundrobin.Name).Build(watchedConn{cc, n}, opts)
	return n
}

// conn is a connection to an endpoint. After it has broken, gRPC connects again, perhaps to another program.
type conn struct {
	sub   balancer.SubConn
	ready atomic.Bool
	// These are guarded by nodes.mu.
	stream  *stream // nil: none takes calls
	opening bool    // the node has yet to respond on a new stream
	retry   int64   // when another stream may be opened (see monotonic); never: not on this connection
}

// watchedConn is what the round robin uses. It sees which connections there are.
type watchedConn struct {
	balancer.ClientConn
	nodes *nodes
}

// NewSubConn implements balancer.ClientConn.
func (w watchedConn) NewSubConn(
	addresses []resolver.Address, opts balancer.NewSubConnOptions,
) (balancer.SubConn, error) {
	c, next := &conn{}, opts.StateListener
	opts.StateListener = func(s balancer.SubConnState) {
		w.nodes.changed(c, s.ConnectivityState)
		if next != nil {
			next(s)
		}
	}
	//lint:ignore SA1019 only more than one address is deprecated
	sub, err := w.ClientConn.NewSubConn(addresses, opts)
	if err == nil {
		c.sub = sub
		w.nodes.add(c)
	}
	return sub, err
}

// UpdateState implements balancer.ClientConn.
func (w watchedConn) UpdateState(s balancer.State) {
	if s.Picker != nil {
		s.Picker = picker{s.Picker, w.nodes}
	}
	w.ClientConn.UpdateState(s)
}

// wish is in the context of a call that wants a connection, or wants to know which one it gets.
type wish struct {
	to   *conn // nil: any
	from atomic.Pointer[nodes]
	got  atomic.Pointer[conn]
}

type wishKey struct{}

// picker picks the connection for each call that gRPC makes.
type picker struct {
	balancer.Picker // round robin
	nodes           *nodes
}

// Pick implements balancer.Picker.
func (p picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	w, _ := info.Ctx.Value(wishKey{}).(*wish)
	if w == nil {
		return p.Picker.Pick(info)
	}
	w.from.Store(p.nodes)
	if w.to != nil && w.to.ready.Load() {
		w.got.Store(w.to)
		return balancer.PickResult{SubConn: w.to.sub}, nil
	}
	r, err := p.Picker.Pick(info)
	if err == nil {
		w.got.Store(p.nodes.connOf(r.SubConn))
	}
	return r, err
}

// changed notes the state of a connection. If gRPC leaves one, because its endpoint was removed or its server
// stops, it keeps it open until all streams have ended.
func (n *nodes) changed(c *conn, state connectivity.State) {
	c.ready.Store(state == connectivity.Ready)
	n.mu.Lock()
	var left *stream
	switch state {
	case connectivity.Ready:
		c.retry = 0
		n.explored.Store(0)
	case connectivity.Shutdown:
		delete(n.conns, c.sub)
		left = c.stream
	default:
		left = c.stream
	}
	n.mu.Unlock()
	if left != nil {
		left.retire()
	}
}

func (n *nodes) add(c *conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns[c.sub] = c
}

func (n *nodes) connOf(sub balancer.SubConn) *conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.conns[sub]
}
