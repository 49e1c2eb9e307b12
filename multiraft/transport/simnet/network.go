package simnet

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Options configures the network. The zero value is a perfect network without delay. If a field has a
// default, 0 means the default.
type Options struct {
	// Seed makes delays, drops and the outcome of broken connections repeatable.
	Seed int64
	// Delay is the shortest time for which a frame is under way. A random time of up to Jitter is added.
	Delay, Jitter time.Duration
	// DropRaft is the share of Raft batches that are lost, 0 to 1.
	DropRaft float64
	// LivenessTimeout is the silence after which a node counts as dead and its connections break (default 1
	// s).
	LivenessTimeout time.Duration
	// QueueMessages and QueueBytes bound what is under way from one node to another, per class (default 8192
	// batches or calls, 64 MiB). CallsInFlight bounds the calls that wait for answers (default 32768).
	QueueMessages, QueueBytes, CallsInFlight int
}

func (o *Options) setDefaults() {
	if o.LivenessTimeout <= 0 {
		o.LivenessTimeout = time.Second
	}
	if o.QueueMessages <= 0 {
		o.QueueMessages = 8192
	}
	if o.QueueBytes <= 0 {
		o.QueueBytes = 64 << 20
	}
	if o.CallsInFlight <= 0 {
		o.CallsInFlight = 32768
	}
}

// direction is one direction between two nodes.
type direction struct{ from, to ids.NodeID }

// weather has the delays and faults of one direction.
type weather struct {
	cut           bool
	delay, jitter time.Duration
	rng           *rand.Rand
	muted         ids.RangeID // see MuteRange
}

// Network is the in-memory network of one cluster. Its one lock guards everything in the package, unless a
// comment says otherwise. No handler, callback or done function runs under the lock. The only exceptions are
// the functions given to WithCheckPeer, WithHandshake and WithAddress.
type Network struct {
	opt Options

	mu struct {
		sync.Mutex
		nodes    map[endpoint]*Node // those that are up
		weather  map[direction]*weather
		isolated map[ids.NodeID]bool
		dropRaft float64
	}
}

// New returns a network without nodes.
func New(opt Options) *Network {
	opt.setDefaults()
	n := &Network{opt: opt}
	n.mu.nodes = map[endpoint]*Node{}
	n.mu.weather = map[direction]*weather{}
	n.mu.isolated = map[ids.NodeID]bool{}
	n.mu.dropRaft = opt.DropRaft
	return n
}

// JoinOption sets an option of a node.
type JoinOption func(*Node)

// WithDisk sets the disk id that the node tells others.
func WithDisk(disk uint64) JoinOption { return func(d *Node) { d.disk = disk } }

// WithLivenessTimeout overrides Options.LivenessTimeout for this node. The timeout must be positive.
func WithLivenessTimeout(timeout time.Duration) JoinOption {
	return func(d *Node) { d.timeout = timeout }
}

// WithCheckPeer sets the node's check of other nodes' disk ids. It must neither block nor use the network.
func WithCheckPeer(check func(node ids.NodeID, disk uint64) error) JoinOption {
	return func(d *Node) { d.check = check }
}

// WithHandshake makes the node examine the peers whose disk IDs it has accepted.
func WithHandshake(h transport.Handshake) JoinOption { return func(d *Node) { d.handshake = h } }

// WithOnRejected sets a function that is called with the error of another node's check, when that node rejects
// this one.
func WithOnRejected(f func(by ids.NodeID, err error)) JoinOption {
	return func(d *Node) { d.onRejected = f }
}

// Join makes a node, or the next process of a node that crashed or closed. No other node can reach it before
// Start.
func (n *Network) Join(id ids.NodeID, incarnation uint64, opts ...JoinOption) *Node {
	return newNode(n, id, incarnation, opts)
}

// Cut holds back everything from one node to another until Heal. The other direction still works. If a
// connection is used meanwhile, it breaks after the liveness timeout. Its frames are then delivered late or
// never.
func (n *Network) Cut(from, to ids.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.weatherLocked(from, to).cut = true
}

// Heal ends a Cut. The frames that were held back arrive now, unless their connection broke.
func (n *Network) Heal(from, to ids.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.weatherLocked(from, to).cut = false
	n.wakeAllLocked()
}

// Isolate cuts a node from all others, present and future, in both directions, until Reconnect.
func (n *Network) Isolate(id ids.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.isolated[id] = true
}

// Reconnect ends Isolate. Cuts stay.
func (n *Network) Reconnect(id ids.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.isolated, id)
	n.wakeAllLocked()
}

// HealAll ends every Cut and Isolate.
func (n *Network) HealAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.isolated)
	for _, w := range n.mu.weather {
		w.cut = false
	}
	n.wakeAllLocked()
}

// SetDelay changes the delay and jitter of one direction, for frames that are sent from now on.
func (n *Network) SetDelay(from, to ids.NodeID, delay, jitter time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	w := n.weatherLocked(from, to)
	w.delay, w.jitter = delay, jitter
}

// SetDropRaft changes the share of Raft batches that are lost, everywhere.
func (n *Network) SetDropRaft(share float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.dropRaft = share
}

// MuteRange drops the Raft messages of one range from one node to another, and lets all other traffic pass.
// Range 0 ends that.
func (n *Network) MuteRange(from, to ids.NodeID, r ids.RangeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.weatherLocked(from, to).muted = r
}

// Crash ends a node's processes as kill -9 does. Its frames under way are lost. Calls to it fail with ErrLost,
// after the liveness timeout if the way back is cut. Its own calls fail too, so that their callers can end.
//
// Crash waits for the node's goroutines, so it must not be called from a handler or a done function. If the
// node is not up, it does nothing.
func (n *Network) Crash(id ids.NodeID) {
	n.crashIf(func(d *Node) bool { return d.id == id })
}

// Close crashes all nodes.
func (n *Network) Close() { n.crashIf(func(*Node) bool { return true }) }

func (n *Network) crashIf(match func(*Node) bool) {
	n.mu.Lock()
	var nodes []*Node
	for _, d := range n.mu.nodes {
		if match(d) {
			nodes = append(nodes, d)
		}
	}
	n.mu.Unlock()
	for _, d := range nodes {
		_ = d.Close()
	}
}

func (n *Network) weatherLocked(from, to ids.NodeID) *weather {
	dir := direction{from, to}
	w := n.mu.weather[dir]
	if w == nil {
		// Each direction has its own generator, so that events in one do not change the random numbers of
		// another.
		w = &weather{delay: n.opt.Delay, jitter: n.opt.Jitter,
			rng: rand.New(rand.NewPCG(uint64(n.opt.Seed), uint64(from)*0x9e3779b97f4a7c15^uint64(to)))}
		n.mu.weather[dir] = w
	}
	return w
}

func (n *Network) cutLocked(from, to ids.NodeID) bool {
	return n.mu.isolated[from] || n.mu.isolated[to] || n.weatherLocked(from, to).cut
}

func (n *Network) wakeAllLocked() {
	for _, d := range n.mu.nodes {
		for _, l := range d.in {
			l.signal()
		}
	}
}

// connection is a connection that one node dialled to another. It carries everything that the first one
// sends, and the answers.
type connection struct {
	from, to *Node
	tables   [calls.NumClasses]*calls.Table // its calls
	heard    time.Time                      // when from last received something over it
	broken   bool                           // from has closed it
	vanished bool                           // its frames under way are lost
}

// connectLocked returns the connection between two nodes, or the reason why there is none. It dials if
// necessary.
func (n *Network) connectLocked(from *Node, to ids.NodeID) (*connection, error) {
	if !from.up || to == from.id {
		return nil, fmt.Errorf("this transport is closed, not started, or is node %v itself", to)
	}
	from.want(to)
	if c := from.out[to]; c != nil {
		return c, nil
	}
	d, address := n.dialLocked(from, to)
	switch {
	case d == nil:
		return nil, fmt.Errorf("node %v: connection refused", to)
	case n.cutLocked(from.id, to) || n.cutLocked(to, from.id):
		return nil, fmt.Errorf("node %v: no route", to)
	}
	if err := from.check(to, d.disk); err != nil {
		d.finisher.Do(func() { d.onRejected(from.id, err) })
		return nil, fmt.Errorf("refused: %w", err)
	}
	if err := d.check(from.id, from.disk); err != nil {
		_ = from.checkGreeting(d, true, address) // as in grpcnet, a rejection has a greeting too
		from.finisher.Do(func() { from.onRejected(to, err) })
		return nil, fmt.Errorf("refused by node %v: %w", to, err)
	}
	if err := errors.Join(d.checkGreeting(from, false, ""), from.checkGreeting(d, true, address)); err != nil {
		return nil, fmt.Errorf("refused: %w", err)
	}
	c := &connection{from: from, to: d, heard: time.Now()}
	for i := range c.tables {
		c.tables[i] = calls.NewTable(calls.Limits{
			QueueMessages: n.opt.QueueMessages, QueueBytes: n.opt.QueueBytes, InFlight: n.opt.CallsInFlight,
		}, from.finisher)
	}
	from.out[to] = c
	d.pushHelloLocked(c, from)
	from.pushHelloLocked(c, d)
	return c, nil
}

// checkGreeting is d's half of a transport.Handshake.
func (d *Node) checkGreeting(other *Node, dialed bool, address string) error {
	if d.handshake == nil {
		return nil
	}
	var greeting []byte
	if other.handshake != nil {
		greeting = other.handshake.Greeting(d.id)
	}
	if address != "" {
		return d.handshake.CheckDialed(other.id, greeting, address)
	}
	return d.handshake.Check(other.id, greeting, dialed)
}

// breakLocked closes a connection. Frames under way are either lost, or they arrive and their answers are
// lost.
func (n *Network) breakLocked(c *connection, cause string) {
	if c.broken {
		return
	}
	c.broken = true
	c.vanished = c.vanished || n.weatherLocked(c.from.id, c.to.id).rng.IntN(2) == 0
	if c.from.out[c.to.id] == c {
		delete(c.from.out, c.to.id)
		delete(c.from.dials, c.to.id)
	}
	for _, t := range c.tables {
		t.Fail(cause, true)
	}
}
