package simnet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Node is one process's transport on a Network.
type Node struct {
	net         *Network
	id          ids.NodeID
	incarnation uint64
	disk        uint64
	timeout     time.Duration // of liveness
	check       func(ids.NodeID, uint64) error
	handshake   transport.Handshake // may be nil
	onRejected  func(ids.NodeID, error)
	finisher    *calls.Finisher
	detector    *liveness.Detector
	stop        chan struct{} // closed by Close
	wg          sync.WaitGroup
	group       replay.Group // of the process that joined

	// These are set before Start.
	address       string
	resolve       func(ids.NodeID) []string
	lookup        func(string) string
	handlers      map[transport.Method]transport.Handler
	raftHandler   transport.RaftHandler
	onIncarnation []func(ids.NodeID, uint64)
	onDown        liveness.Subscribers

	// The network's lock guards these.
	up, closed bool
	in         map[ids.NodeID]*link
	out        map[ids.NodeID]*connection
	met        map[ids.NodeID][]uint64 // incarnations
	dials      map[ids.NodeID]int      // since the last connection broke

	// Alive must not take the network's lock: check runs under it, and may wait for a lock that Alive's caller holds.
	// So peersMu guards what Alive needs. It is taken after the network's lock, and up is written under both.
	peersMu sync.Mutex
	wanted  map[ids.NodeID]bool // nodes for which it has ever had a message or a question
	peers   map[ids.NodeID]*liveness.Peer
}

var _ transport.Transport = (*Node)(nil)

func newNode(n *Network, id ids.NodeID, incarnation uint64, opts []JoinOption) *Node {
	d := &Node{
		net: n, id: id, incarnation: incarnation, group: replay.CurrentGroup(), timeout: n.opt.LivenessTimeout,
		check:       func(ids.NodeID, uint64) error { return nil },
		onRejected:  func(ids.NodeID, error) {},
		lookup:      func(address string) string { return address },
		finisher:    calls.NewFinisher(),
		stop:        make(chan struct{}),
		handlers:    map[transport.Method]transport.Handler{},
		raftHandler: func(ids.NodeID, []*pontoonpb.RaftMessage) {},
		in:          map[ids.NodeID]*link{},
		out:         map[ids.NodeID]*connection{},
		wanted:      map[ids.NodeID]bool{},
		peers:       map[ids.NodeID]*liveness.Peer{},
		met:         map[ids.NodeID][]uint64{},
		dials:       map[ids.NodeID]int{},
	}
	for _, o := range opts {
		o(d)
	}
	d.detector = liveness.New(d.timeout, d.peerChanged)
	return d
}

// Start makes the node reachable. The handlers must be set before. It fails while another process of the node
// is up at the same address.
func (d *Node) Start() error {
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	if d.closed || d.up || d.net.mu.nodes[endpoint{d.id, d.address}] != nil {
		return fmt.Errorf("simnet: node %v is up already, or was closed", d.id)
	}
	d.setUpLocked(true)
	d.net.mu.nodes[endpoint{d.id, d.address}] = d
	d.wg.Go(func() { d.detector.Run(d.stop, d.checkConnections) })
	return nil
}

// Close removes the node from the network, as Network.Crash does. It may be called twice.
func (d *Node) Close() error {
	n := d.net
	n.mu.Lock()
	if !d.closed {
		d.closed = true
		close(d.stop)
	}
	if d.up {
		d.setUpLocked(false)
		delete(n.mu.nodes, endpoint{d.id, d.address})
		for _, e := range n.mu.nodes {
			if c := e.out[d.id]; c != nil && c.to == d {
				c.vanished = true
				if !n.cutLocked(d.id, e.id) {
					n.breakLocked(c, "the node is gone")
				}
			}
		}
		for _, c := range d.out {
			c.vanished = true
			n.breakLocked(c, "this node is stopping")
		}
	}
	n.mu.Unlock()
	d.wg.Wait()
	d.finisher.Close()
	return nil
}

// Handle implements transport.Transport.
func (d *Node) Handle(m transport.Method, h transport.Handler) { d.handlers[m] = h }

// HandleRaft implements transport.Transport.
func (d *Node) HandleRaft(h transport.RaftHandler) { d.raftHandler = h }

// OnIncarnation implements transport.Transport.
func (d *Node) OnIncarnation(f func(n ids.NodeID, incarnation uint64)) {
	d.onIncarnation = append(d.onIncarnation, f)
}

// OnDown registers a function that is called when a node becomes silent for the liveness timeout. It must not
// block. Call OnDown before Start.
func (d *Node) OnDown(f func(n ids.NodeID)) { d.onDown.Add(f) }

// Alive implements transport.Transport.
func (d *Node) Alive(to ids.NodeID) bool {
	d.peersMu.Lock()
	up := d.up
	d.peersMu.Unlock()
	if !up || to == d.id {
		return false
	}
	d.want(to)
	return d.peer(to).Alive()
}

// Outdated returns 0: all simulated nodes run the same release.
func (d *Node) Outdated(ids.NodeID) (incarnation uint64) { return 0 }

// Disconnect breaks the connection that a node has opened to this one. A new one has to pass the checks again.
func (d *Node) Disconnect(id ids.NodeID) {
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	for _, from := range d.net.mu.nodes {
		if c := from.out[d.id]; from.id == id && c != nil && c.to == d {
			d.net.breakLocked(c, "the node is no longer accepted")
		}
	}
}

func (d *Node) setUpLocked(up bool) {
	d.peersMu.Lock()
	defer d.peersMu.Unlock()
	d.up = up
}

// want makes checkConnections keep a connection to a node.
func (d *Node) want(id ids.NodeID) {
	d.peersMu.Lock()
	defer d.peersMu.Unlock()
	d.wanted[id] = true
}

func (d *Node) wants(id ids.NodeID) bool {
	d.peersMu.Lock()
	defer d.peersMu.Unlock()
	return d.wanted[id]
}

func (d *Node) peer(id ids.NodeID) *liveness.Peer {
	d.peersMu.Lock()
	defer d.peersMu.Unlock()
	if d.peers[id] == nil {
		d.peers[id] = d.detector.Add(id)
	}
	return d.peers[id]
}

// SendRaft implements transport.Transport.
func (d *Node) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	size := 0
	for _, m := range msgs {
		if len(m.GetMessage()) > transport.MaxPayload {
			return false
		}
		size += len(m.GetMessage())
	}
	n := d.net
	n.mu.Lock()
	defer n.mu.Unlock()
	c, err := n.connectLocked(d, to)
	if err != nil {
		return false
	}
	l := c.to.linkLocked(d.id)
	switch {
	case l == nil:
		return true // the node has crashed, and this one does not know it yet
	case !l.roomLocked(calls.Raft, size):
		return false
	case n.mu.dropRaft > 0 && n.weatherLocked(d.id, to).rng.Float64() < n.mu.dropRaft:
		return true
	}
	copied := make([]*pontoonpb.RaftMessage, 0, len(msgs))
	muted := n.weatherLocked(d.id, to).muted
	for _, m := range msgs {
		if muted != 0 && ids.RangeID(m.GetRangeId()) == muted {
			continue
		}
		replay.Record(m.GetMessage(), m.GetRangeId())
		copied = append(copied, &pontoonpb.RaftMessage{
			RangeId: m.GetRangeId(), ToReplica: m.GetToReplica(), Message: bytes.Clone(m.GetMessage()),
		})
	}
	l.pushLocked(c, calls.Raft, size, func() { c.to.raftHandler(d.id, copied) })
	return true
}

// Go implements transport.Transport.
func (d *Node) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	n := d.net
	n.mu.Lock()
	defer n.mu.Unlock()
	class := calls.ClassOf(m)
	down := d.wants(to) && d.peer(to).Down() // a node that was never pinged may just be idle
	c, err := n.connectLocked(d, to)
	if err == nil && down && calls.FailsFast(m) {
		d.finisher.Do(func() { done(nil, calls.ErrDown) })
		return
	}
	var l *link
	if err == nil {
		if l = c.to.linkLocked(d.id); l != nil && !l.roomLocked(class, len(payload)) {
			err = errors.New("queue is full")
		}
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", transport.ErrNotSent, err)
		d.finisher.Do(func() { done(nil, err) })
		return
	}
	table := c.tables[class]
	if !table.Add(ctx, m, payload, done) {
		return
	}
	for _, call := range table.Take(nil, transport.MaxPayload, 0) {
		if l == nil {
			continue // the node has crashed unnoticed: the call ends when the connection does
		}
		id, copied := call.ID, bytes.Clone(call.Payload)
		replay.Record(copied, id, uint64(m))
		l.pushLocked(c, class, len(copied), func() { c.to.handleCall(c, class, id, m, copied) })
	}
}

// handleCall runs on the link's goroutine.
func (d *Node) handleCall(c *connection, class calls.Class, id uint64, m transport.Method, payload []byte) {
	var used atomic.Bool
	reply := func(payload []byte, err error) {
		if used.Swap(true) {
			panic(fmt.Sprintf("node %v: a call of method %d from node %v was answered twice", d.id, m, c.from.id))
		}
		d.reply(c, class, id, payload, err)
	}
	if h := d.handlers[m]; h != nil {
		h(c.from.id, payload, reply)
	} else {
		reply(nil, status.Errorf(codes.Unimplemented, "this node has no method %d", m))
	}
}

func (d *Node) reply(c *connection, class calls.Class, id uint64, payload []byte, err error) {
	if err == nil && len(payload) > transport.MaxPayload {
		err = status.Errorf(codes.ResourceExhausted, "the answer is too large to send: %d bytes, at most %d",
			len(payload), transport.MaxPayload)
	}
	answer := []calls.Answer{{ID: id}}
	if err != nil {
		answer[0].Err = copyError(err)
	} else {
		answer[0].Payload = bytes.Clone(payload)
	}
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	if !d.up || c.broken {
		return
	}
	if l := c.from.linkLocked(d.id); l != nil {
		replay.Record(answer[0].Payload, id)
		l.pushLocked(c, class, len(payload), func() { c.tables[class].Answer(answer) })
	}
}

// copyError encodes and decodes an error, as on the network.
func copyError(err error) error {
	b, merr := proto.Marshal(wire.ErrorToProto(err))
	var p pontoonpb.Error
	if merr != nil || proto.Unmarshal(b, &p) != nil {
		return status.Error(codes.Unknown, "an error that cannot be sent")
	}
	return wire.ErrorFromProto(&p)
}

// pushHelloLocked tells d which process is at the other end of a new connection, before anything else arrives
// over it.
func (d *Node) pushHelloLocked(c *connection, other *Node) {
	l := d.linkLocked(other.id)
	at := l.pushLocked(c, calls.Raft, 0, func() { d.meet(other) })
	for i := range l.last {
		if l.last[i].Before(at) {
			l.last[i] = at
		}
	}
}

// meet reports a new process of another node to the registered functions. It closes the connection to the
// previous process.
func (d *Node) meet(other *Node) {
	n := d.net
	n.mu.Lock()
	known := slices.Contains(d.met[other.id], other.incarnation)
	if !known {
		d.met[other.id] = append(d.met[other.id], other.incarnation)
	}
	if c := d.out[other.id]; c != nil && c.to != other && !known {
		n.breakLocked(c, "the node was restarted")
	}
	n.mu.Unlock()
	if !known {
		for _, f := range d.onIncarnation {
			f(other.id, other.incarnation)
		}
	}
}

// peerChanged acts on a verdict of the failure detector.
func (d *Node) peerChanged(id ids.NodeID, down bool) {
	if !down {
		return
	}
	d.onDown.Notify(id)
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	if c := d.out[id]; c != nil {
		for _, t := range c.tables {
			t.PeerDown()
		}
	}
}

// checkConnections keeps the connections to the wanted nodes. It pings them, and closes those that stay silent.
func (d *Node) checkConnections(ping bool) {
	n := d.net
	n.mu.Lock()
	defer n.mu.Unlock()
	limit, now := d.timeout, time.Now()
	d.peersMu.Lock()
	wanted := sortedKeys(d.wanted)
	d.peersMu.Unlock()
	for _, id := range wanted {
		c, err := n.connectLocked(d, id)
		switch {
		case err != nil:
		case now.Sub(c.heard) > limit:
			n.breakLocked(c, "nothing heard for the liveness timeout")
		case ping || now.Sub(c.heard) >= limit/2:
			d.pingLocked(c)
		}
	}
}

// pingLocked sends a message that gets an answer.
func (d *Node) pingLocked(c *connection) {
	l := c.to.linkLocked(d.id)
	if l == nil || !l.roomLocked(calls.Raft, 0) {
		return
	}
	l.pushLocked(c, calls.Raft, 0, func() {
		d.net.mu.Lock()
		defer d.net.mu.Unlock()
		if back := d.linkLocked(c.to.id); back != nil && c.to.up && !c.broken {
			back.pushLocked(c, calls.Raft, 0, func() {})
		}
	})
}

// sortedKeys makes the order of events independent of the order of maps.
func sortedKeys[V any](m map[ids.NodeID]V) []ids.NodeID { return slices.Sorted(maps.Keys(m)) }

// Pace implements transport.Transport.
func (d *Node) Pace() *pace.Meter { return nil }
