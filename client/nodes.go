package client

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// openTimeout bounds how long a node may take to answer on a new stream.
	openTimeout = 10 * time.Second
	// retryAfter is the pause after a stream has ended or could not be opened.
	retryAfter = time.Second
	// never is for connections to servers that do not know the method.
	never = math.MaxInt64
)

var processStart = time.Now()

// monotonic returns a time in Unix nanoseconds, as if the wall clock had never stepped since the process started.
func monotonic(t time.Time) int64 { return processStart.UnixNano() + int64(t.Sub(processStart)) }

// nodes has the connections and streams of a grpc.ClientConn. It is its balancer: so it is made and closed
// with it.
type nodes struct {
	balancer.Balancer // round robin
	ctx               context.Context
	cancel            context.CancelFunc
	wg                sync.WaitGroup // goroutines that open and serve streams
	ranges            ranges
	streams           atomic.Pointer[[]*stream] // replaced under mu
	next              atomic.Uint32             // for turns
	explored          atomic.Int64              // before this time no stream is opened; see monotonic

	mu     sync.Mutex
	conns  map[balancer.SubConn]*conn // guarded by mu
	cc     *grpc.ClientConn           // guarded by mu; nil until the interceptor has seen it
	forget func()                     // guarded by mu: makes the interceptor forget cc; or nil
	closed bool                       // guarded by mu
}

// keep makes these the nodes of a grpc.ClientConn until that is closed.
func (n *nodes) keep(clients *sync.Map, cc *grpc.ClientConn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed || n.cc != nil {
		return
	}
	n.cc, n.forget = cc, func() { clients.CompareAndDelete(cc, n) }
	clients.Store(cc, n)
}

// Close implements balancer.Balancer. It waits for the goroutines of all streams.
func (n *nodes) Close() {
	n.mu.Lock()
	n.closed = true
	forget := n.forget
	n.mu.Unlock()
	if forget != nil {
		forget()
	}
	n.cancel()
	n.wg.Wait()
	n.Balancer.Close()
}

// choose returns the stream for a request: that to the leader of its range, else one after the other. It is
// nil if there is none.
func (n *nodes) choose(r *request, now time.Time) *stream {
	if r.key != nil {
		r.leader = n.ranges.leader(r.key)
	}
	// Each node gets a stream, so that there is one when the leader changes or falls silent.
	if monotonic(now) >= n.explored.Load() {
		n.explore(now)
	}
	all := *n.streams.Load()
	if r.leader != 0 {
		for _, s := range all {
			if s.node == r.leader && s.takes(now) {
				return s
			}
		}
	}
	for range all {
		if s := all[int(n.next.Add(1)%uint32(len(all)))]; s.node != r.leader && s.takes(now) {
			return s
		}
	}
	return nil
}

// explore opens a stream on each connection that has none, or a full one. They open independently, because a slow node
// must not keep the others from replacing their full streams.
func (n *nodes) explore(now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.explored.Store(monotonic(now.Add(retryAfter)))
	if n.closed {
		return
	}
	for _, c := range n.conns {
		needsStream := c.stream == nil || c.stream.full.Load()
		mayOpen := c.ready.Load() && !c.opening && monotonic(now) >= c.retry
		if needsStream && mayOpen {
			c.opening = true
			n.wg.Go(func() { n.open(c) })
		}
	}
}

// open opens a stream, and serves it until it ends.
func (n *nodes) open(wanted *conn) {
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	w := &wish{to: wanted}
	late := time.AfterFunc(openTimeout, cancel)
	ss, err := callspb.NewCallsClient(n.cc).Carry(context.WithValue(ctx, wishKey{}, w))
	var first *callspb.Answers
	if err == nil {
		first, err = ss.Recv()
	}
	late.Stop()
	// If the wanted connection broke meanwhile, the stream is on another one, which may have one already.
	if got := w.got.Load(); err == nil && got != wanted {
		err = errNotSent
	}
	if err != nil {
		n.failed(wanted, err)
		return
	}
	s := newStream(n, wanted, ss, first.Node)
	n.mu.Lock()
	full := wanted.stream
	wanted.opening, wanted.stream = false, s
	all := append([]*stream{s}, without(*n.streams.Load(), full)...)
	n.streams.Store(&all)
	n.mu.Unlock()
	if full != nil {
		full.retire()
	}
	s.serve(ctx, cancel)
}

// failed notes that no stream could be opened on a connection.
func (n *nodes) failed(c *conn, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c.opening = false
	n.explored.Store(0)
	if c.retry = monotonic(time.Now().Add(retryAfter)); status.Code(err) == codes.Unimplemented {
		c.retry = never
	}
}

// remove takes a stream out of the list. Another one may be opened on its connection after a pause.
func (n *nodes) remove(s *stream) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if s.conn.stream != s {
		return // that has been done
	}
	s.conn.stream, s.conn.retry = nil, monotonic(time.Now().Add(retryAfter))
	left := without(*n.streams.Load(), s)
	n.streams.Store(&left)
}

// without returns a copy of a list without one stream.
func without(all []*stream, s *stream) []*stream {
	return slices.DeleteFunc(slices.Clone(all), func(x *stream) bool { return x == s })
}
