package txn

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/batching"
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
	// peerRequestsMax limits the requests in progress for one node. Dropping one is safe: ranges repeat them while the
	// conflict lasts.
	peerRequestsMax = 1 << 16
)

// peers calls the transaction services of other nodes, in batches.
type peers struct {
	s     *Service
	queue *batching.Queue[ids.NodeID, peerCall]
	mu    sync.Mutex
	// unreachableSince is when each node was first found unreachable, on the service's clock.
	unreachableSince map[ids.NodeID]time.Duration // guarded by mu
}

// peerCall is the content of one call to a node.
type peerCall struct {
	wounded, asked attemptSet
	reply          *pontoonpb.TxnNodeReply
}

// attemptSet maps distinct attempts to their positions in a message.
type attemptSet map[ids.Attempt]int

func (s *attemptSet) add(a ids.Attempt) {
	if *s == nil {
		*s = attemptSet{}
	}
	if _, ok := (*s)[a]; !ok {
		(*s)[a] = len(*s)
	}
}

func (s attemptSet) toProto() []*pontoonpb.Attempt {
	list := make([]*pontoonpb.Attempt, len(s))
	for a, i := range s {
		list[i] = wire.AttemptToProto(a)
	}
	return list
}

// attemptStatus is what a node reports about an attempt that it coordinates or has coordinated.
type attemptStatus struct {
	active  bool
	overdue bool // it is active, but should have released its locks by now
	// anchored: it is active, and its Prepare to the anchor is no longer in flight.
	anchored bool
	err      error
}

func (p *peers) init(s *Service) {
	p.s, p.unreachableSince = s, map[ids.NodeID]time.Duration{}
	p.queue = batching.New(batching.Config[ids.NodeID, peerCall]{Send: batching.Blocking(s.work, p.call), Capacity: peerRequestsMax})
}

func (p *peers) call(work context.Context, to ids.NodeID, c *peerCall) (err error) {
	ctx, cancel := context.WithTimeout(work, nodeCallTimeout)
	defer cancel()
	p.s.metrics.nodeCalls.Inc()
	c.reply, err = p.s.net.NodeCall(ctx, to, &pontoonpb.TxnNodeCall{Wounded: c.wounded.toProto(), Asked: c.asked.toProto()})
	if err == nil && len(c.reply.GetActive()) != len(c.asked) {
		return errors.New("txn: incomplete response from a node")
	}
	return err
}

// ask asks the coordinator of an attempt whether it may still send steps of it.
func (p *peers) ask(ctx context.Context, a ids.Attempt) attemptStatus {
	if a.Node == p.s.cfg.Node {
		return p.s.statusOf(a)
	}
	b, _ := p.queue.Submit(a.Node, 0, func(c *peerCall) { c.asked.add(a) })
	check := time.NewTicker(livenessPause)
	defer check.Stop()
	for {
		select {
		case <-b.Done():
			if err := b.Wait(ctx); err != nil {
				return attemptStatus{err: err}
			}
			i, reply := b.Data.asked[a], b.Data.reply
			return attemptStatus{
				active: reply.Active[i], overdue: i < len(reply.Overdue) && reply.Overdue[i],
				anchored: i < len(reply.Anchored) && reply.Anchored[i],
			}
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
	_, _ = p.queue.Submit(a.Node, 0, func(c *peerCall) { c.wounded.add(a) })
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
		resp.Anchored = append(resp.Anchored, got.anchored)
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
