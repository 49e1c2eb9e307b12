package txn

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

const (
	// nodeCallTimeout limits a call to another node's service. Where that is safe, a node that does not respond in
	// time is treated as down. It equals the lock expiry time, so that a merely slow node keeps its locks. A waiting
	// caller checks every livenessPause whether the node has become unreachable.
	nodeCallTimeout = 2 * time.Second
	livenessPause   = 100 * time.Millisecond
	// woundsMax limits the wound notifications queued for one node. Dropping one is safe: ranges resend them while
	// the conflict lasts.
	woundsMax = 4096
)

// peers calls the transaction services of other nodes. At most one call to each node is in flight. Requests that
// arrive meanwhile are batched into the next one.
type peers struct {
	s  *Service
	mu sync.Mutex
	// nodes holds the nodes with a call in flight or about to start.
	nodes map[ids.NodeID]*peer // guarded by mu
	// unreachableSince is when each node was first found unreachable, on the service's clock.
	unreachableSince map[ids.NodeID]time.Duration // guarded by mu
}

// peer holds the requests queued for the next call to a node.
type peer struct {
	wounded map[ids.Attempt]struct{}
	asked   map[ids.Attempt][]chan attemptStatus
}

// attemptStatus is what a node reports about an attempt that it coordinates or has coordinated.
type attemptStatus struct {
	active  bool
	overdue bool // it is active, but should have released its locks by now
	err     error
}

func (p *peers) init(s *Service) {
	p.s, p.nodes, p.unreachableSince = s, map[ids.NodeID]*peer{}, map[ids.NodeID]time.Duration{}
}

// enqueue calls add with the peer of a node, and makes sure that a call will be sent.
func (p *peers) enqueue(to ids.NodeID, add func(*peer)) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.nodes[to]
	if n == nil {
		n = &peer{map[ids.Attempt]struct{}{}, map[ids.Attempt][]chan attemptStatus{}}
		if !p.s.work.Run(func(work context.Context) { p.serve(work, to) }) {
			return false
		}
		p.nodes[to] = n
	}
	add(n)
	return true
}

// serve calls a node until nothing is queued for it.
func (p *peers) serve(work context.Context, to ids.NodeID) {
	for {
		p.mu.Lock()
		n := p.nodes[to]
		if len(n.wounded) == 0 && len(n.asked) == 0 {
			delete(p.nodes, to)
			p.mu.Unlock()
			return
		}
		p.nodes[to] = &peer{map[ids.Attempt]struct{}{}, map[ids.Attempt][]chan attemptStatus{}}
		p.mu.Unlock()
		p.call(work, to, n)
	}
}

func (p *peers) call(work context.Context, to ids.NodeID, n *peer) {
	ctx, cancel := context.WithTimeout(work, nodeCallTimeout)
	defer cancel()
	call := &pontoonpb.TxnNodeCall{}
	for a := range n.wounded {
		call.Wounded = append(call.Wounded, wire.AttemptToProto(a))
	}
	var asked []ids.Attempt
	for a := range n.asked {
		asked = append(asked, a)
		call.Asked = append(call.Asked, wire.AttemptToProto(a))
	}
	p.s.metrics.nodeCalls.Inc()
	reply, err := p.s.net.NodeCall(ctx, to, call)
	if err == nil && len(reply.GetActive()) != len(asked) {
		err = errors.New("txn: incomplete response from a node")
	}
	for i, a := range asked {
		got := attemptStatus{err: err}
		if err == nil {
			got.active, got.overdue = reply.Active[i], i < len(reply.Overdue) && reply.Overdue[i]
		}
		for _, ch := range n.asked[a] {
			ch <- got // buffered, so this cannot block
		}
	}
}

// ask asks the coordinator of an attempt whether it may still send steps of it.
func (p *peers) ask(ctx context.Context, a ids.Attempt) attemptStatus {
	if a.Node == p.s.cfg.Node {
		return p.s.statusOf(a)
	}
	ch := make(chan attemptStatus, 1)
	if !p.enqueue(a.Node, func(n *peer) { n.asked[a] = append(n.asked[a], ch) }) {
		return attemptStatus{err: context.Canceled}
	}
	check := time.NewTicker(livenessPause)
	defer check.Stop()
	for {
		select {
		case got := <-ch:
			return got
		case <-check.C:
			if p.unreachableFor(a.Node) > 0 {
				return attemptStatus{err: errUnreachable}
			}
		case <-ctx.Done():
			return attemptStatus{err: ctx.Err()}
		}
	}
}

var errUnreachable = errors.New("txn: the coordinator's node is unreachable")

// wound tells the coordinator of an attempt that an older transaction is waiting for its locks.
func (p *peers) wound(a ids.Attempt) {
	p.enqueue(a.Node, func(n *peer) {
		if len(n.wounded) < woundsMax {
			n.wounded[a] = struct{}{}
		}
	})
}

// unreachableFor returns how long a node has been unreachable, or 0 if it is alive. It samples liveness only when it
// is called: the time between two calls counts if the node was unreachable at both.
func (p *peers) unreachableFor(n ids.NodeID) time.Duration {
	alive := p.s.net.Alive(n)
	now := p.s.cfg.Clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if alive {
		delete(p.unreachableSince, n)
		return 0
	}
	since, ok := p.unreachableSince[n]
	if !ok {
		p.unreachableSince[n] = now
		return 1
	}
	return max(now-since, 1)
}

// HandleNode serves transport.MethodTxn.
func (s *Service) HandleNode(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	var call pontoonpb.TxnNodeCall
	if err := proto.Unmarshal(payload, &call); err != nil {
		reply(nil, err)
		return
	}
	for _, a := range call.Wounded {
		s.Wound(wire.AttemptFromProto(a))
	}
	resp := &pontoonpb.TxnNodeReply{}
	for _, a := range call.Asked {
		got := s.statusOf(wire.AttemptFromProto(a))
		resp.Active, resp.Overdue = append(resp.Active, got.active), append(resp.Overdue, got.overdue)
	}
	reply(proto.Marshal(resp))
}

// Wound implements rangegroup.Transactions.
func (s *Service) Wound(a ids.Attempt) {
	if !s.work.Enter() {
		return
	}
	defer s.work.Leave()
	if a.Node != s.cfg.Node {
		s.peers.wound(a)
		return
	}
	s.mu.Lock()
	at := s.attempts[a]
	s.mu.Unlock()
	if at != nil {
		s.metrics.wounds.Inc()
		at.wound()
	}
}
